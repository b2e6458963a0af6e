//! The Kafka Connect client can validate, start and stop a real connector, and the topic reader
//! finds its records by offset and by time. Against a stub server, the client must distinguish a
//! rejected request from an outage.

use crate::app::{TestApp, within};
use crate::connect::{CONNECT_LIMIT, Connect, read, reader, records, source_config};
use application_core::debezium::ports::connect::{
    ConnectError, ConnectorAction, KafkaConnect as _,
};
use application_core::history::ports::topic_reader::{ReadFrom, TopicReadError, TopicReader as _};
use outbound_kafka_connect::ConnectClient;
use std::io::{BufRead as _, BufReader, Write as _};

#[tokio::test(flavor = "multi_thread")]
async fn manages_a_connector_and_reads_its_topic() {
    let app = TestApp::new().await;
    let connect = Connect::new(&app).await;
    let (client, name) = (&connect.client, app.topic.as_str());
    let mut database = app.connect().await;
    let table = "CREATE TABLE outbox (id text PRIMARY KEY, aggregatetype text, aggregateid text, payload text)";
    sqlx::query(table).execute(&mut database).await.unwrap();

    let mut config = source_config(&app, name);
    for (key, value) in [
        ("name", name),
        ("value.converter", "org.apache.kafka.connect.storage.StringConverter"),
        ("transforms", "outbox"),
        ("transforms.outbox.type", "io.debezium.transforms.outbox.EventRouter"),
        ("transforms.outbox.route.topic.replacement", name),
    ] {
        config.0.insert(key.to_owned(), value.to_owned());
    }

    assert_eq!(client.config(name).await, Ok(None));
    assert_eq!(client.status(name).await, Ok(None));
    let missing = client.apply(name, ConnectorAction::Stop).await;
    assert_eq!(missing, Err(ConnectError::NotFound(name.to_owned())));

    let mut invalid = config.clone();
    invalid.0.insert("slot.name".to_owned(), "Not A Slot".to_owned());
    let problems = client.validate(&invalid).await.unwrap();
    assert!(problems[0].starts_with("slot.name: "), "{problems:?}");

    let plugins = client.versions().await.unwrap().plugins;
    assert!(plugins.iter().any(|(class, _)| class.ends_with("PostgresConnector")));

    connect.start(name, &config).await;
    assert_eq!(client.config(name).await, Ok(Some(config)));
    let insert = "INSERT INTO outbox VALUES ('e1', 't', 'k', 'one'), ('e2', 't', 'k', NULL)";
    sqlx::query(insert).execute(&mut database).await.unwrap();

    let found = records(&app, name, 2).await;
    assert_eq!(found[0].header("id"), Some("e1"));
    assert_eq!(found[0].key.as_deref(), Some(&b"k"[..]));
    assert_eq!(found[0].value.as_deref(), Some(&b"one"[..]));
    assert_eq!(found[1].value, None);

    // Reading can start at an offset or at a time. An hour later, there is no record.
    let after_first = ReadFrom::Offsets([(found[0].partition, 1)].into());
    assert_eq!(read(&app, name, after_first).await, found[1..]);
    let time = found[0].timestamp.unwrap();
    assert_eq!(read(&app, name, ReadFrom::Time(time)).await, found);
    assert_eq!(read(&app, name, ReadFrom::Time(time + 3_600_000)).await, []);

    let absent = format!("{name}_absent");
    let error = reader(&app).end_offsets(&absent).await;
    assert_eq!(error, Err(TopicReadError::Missing(absent)));

    client.apply(name, ConnectorAction::Stop).await.unwrap();
    within(CONNECT_LIMIT, "stopped with a committed offset", async || {
        let stopped = client.status(name).await.ok()??.is_stopped();
        let offsets = client.offsets(name).await.ok()?;
        (stopped && offsets.first()?.offset.contains_key("lsn")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_basic_auth_and_distinguishes_rejections_from_outages() {
    const REBALANCE: &str = r#"{"error_code":500,"message":"Request cannot be completed because a rebalance is expected"}"#;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/connect/", listener.local_addr().unwrap());

    // The stub sends these responses in order, and returns the head of each request.
    let server = std::thread::spawn(move || {
        [
            ("401 Unauthorized", "<html>"),
            ("500 Internal Server Error", "<html>"),
            ("409 Conflict", "<html>"),
            ("500 Internal Server Error", REBALANCE),
            ("200 OK", "<html>"),
        ]
        .map(|(status, body)| {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            write!(
                stream,
                "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .unwrap();
            head
        })
    });

    let client = ConnectClient::new(&url).unwrap().with_basic_auth(&"ada:pw".into());
    let error = async || client.config("a/b").await.unwrap_err();
    assert!(matches!(error().await, ConnectError::Rejected(why) if why.contains("credentials")));
    assert!(matches!(error().await, ConnectError::Unavailable(_)));

    // The third and fourth responses mean a rebalance, so the client repeats its request. The fifth
    // is not JSON, which suggests a wrong URL.
    assert!(matches!(error().await, ConnectError::Rejected(why) if why.contains("check the URL")));
    let [head, ..] = server.join().unwrap();
    assert_eq!(head[0], "GET /connect/connectors/a%2Fb/config HTTP/1.1");
    // `YWRhOnB3` is `ada:pw` in Base64.
    assert!(head.contains(&"authorization: Basic YWRhOnB3".to_owned()), "{head:?}");
    assert!(ConnectClient::new("http://ada:pw@localhost/").is_err());
}
