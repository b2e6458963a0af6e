//! What stands still says so at once, and goes on by itself.

use crate::app::{LIMIT, PARTITIONS, Serving, TestApp, eventually};
use crate::line::Line;
use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use testkit::server::Server;

/// An app whose relay reaches the database over a line.
async fn behind_a_line() -> (TestApp, Line) {
    let app = TestApp::ready().await;
    let (_, place) = app.url.rsplit_once('@').unwrap();
    let (address, _) = place.split_once('/').unwrap();
    let line = Line::to(address.parse().unwrap()).await;
    let url = app.url.replace(address, &line.address.to_string());
    app.edit("secret://env/DATABASE_URL", &url);
    (app, line)
}

/// How the only relay stands, once it is so.
async fn state(app: &TestApp, state: &str) -> serde_json::Value {
    eventually(state, async || {
        let first = app.described().first().cloned();
        first.filter(|one| one["runtimeState"] == state)
    })
    .await
}

/// The connections stay, and nobody answers: it once took a quarter of an hour to notice.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_falls_silent_is_said_and_waited_for() {
    let (app, line) = behind_a_line().await;
    let relay = app.serve();
    app.append(0..5).await;
    app.records(5).await;

    line.silence(true);
    let silent = Instant::now();
    app.append(5..15).await;
    let described = state(&app, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "STORE_AWAY");
    // A transaction has ten.
    let said = silent.elapsed();
    assert!(said < Duration::from_secs(25), "said only after {said:?}");
    line.silence(false);
    assert_eq!(app.records(15).await.len(), 15);
    state(&app, "ACTIVE_READY").await;
    relay.logged("database: warning cleared after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_is_away_is_said_and_waited_for() {
    let (app, mut line) = behind_a_line().await;
    // It is away at the start already.
    line.cut().await;
    let relay = app.serve_fast();
    relay.logged("STORE_AWAY").await;
    assert_eq!(app.described()[0]["runtimeState"], "STARTING");
    line.mend().await;
    state(&app, "ACTIVE_READY").await;
    let logged = relay.complaints().lines().count();

    line.cut().await;
    let described = state(&app, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "STORE_AWAY");
    assert_eq!(app.output(&["describe"]).status.code(), Some(7));
    eventually("the second outage is logged", async || {
        (relay.complaints().lines().count() > logged).then_some(())
    })
    .await;
    app.append(0..10).await;
    line.mend().await;
    assert_eq!(app.records(10).await.len(), 10);
    state(&app, "ACTIVE_READY").await;
    relay.logged("database: warning cleared after").await;
    // An outage logs each of its causes once, however often the relay retries.
    let complaints = relay.complaints();
    let causes: Vec<_> = (complaints.lines())
        .map(|line| line.split_once("WARN").map_or(line, |(_time, text)| text))
        .collect();
    for outage in [&causes[..logged], &causes[logged..]] {
        let distinct: std::collections::BTreeSet<_> = outage.iter().collect();
        assert_eq!(distinct.len(), outage.len(), "{complaints}");
    }
    let all_outages = causes.iter().all(|line| line.contains("STORE_AWAY"));
    assert!(all_outages, "{complaints}");
}

/// A broker of the test's own.
struct Broker {
    port: u16,
    /// Another way to it, for clients that are to lose theirs.
    far: Line,
    server: Server,
}

impl Broker {
    async fn start() -> Self {
        let [port, behind, controller] = testkit::ports::reserve();
        let far = Line::to((Ipv4Addr::LOCALHOST, behind).into()).await;
        let settings = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
             listeners=CLIENT://127.0.0.1:{port},FAR://127.0.0.1:{behind},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners=CLIENT://127.0.0.1:{port},FAR://{}\n\
             controller.listener.names=CONTROLLER\ninter.broker.listener.name=CLIENT\n\
             listener.security.protocol.map=CLIENT:PLAINTEXT,FAR:PLAINTEXT,CONTROLLER:PLAINTEXT\nlog.dirs=data\n\
             auto.create.topics.enable=true\noffsets.topic.replication.factor=1\n",
            far.address
        );
        let mut server = Server::kafka_with(port, &settings);
        server.url().await;
        Self { port, far, server }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_is_away_is_said_when_it_goes_and_costs_nothing() {
    let mut broker = Broker::start().await;
    let app = TestApp::at(format!("127.0.0.1:{}", broker.port)).await;
    app.prepare();
    let relay = app.serve_fast();
    app.append(0..10).await;
    app.records(10).await;

    broker.server.kill().await;
    let away = Instant::now();
    app.append(10..60).await;
    relay.logged("BROKER_UNAVAILABLE").await;
    let said = away.elapsed();
    // A window has thirty.
    assert!(said < Duration::from_secs(25), "said only after {said:?}");
    let described = &app.described()[0];
    assert_eq!(described["reasons"][0]["about"], "brokers");
    assert_eq!(described["roles"]["append"], true);
    eventually("the relay is not ready", async || {
        (app.described()[0]["ready"] == false).then_some(())
    })
    .await;

    // While it starts a broker may come and go.
    let log = relay.log();
    assert!(log.matches("WARN").count() <= 2, "{log}");
    broker.server.start_again().await;
    assert!(app.records(60).await.len() >= 60);
    eventually("the relay is ready", async || {
        (app.described()[0]["ready"] == true).then_some(())
    })
    .await;
    relay.logged("brokers: warning cleared after").await;
    assert_eq!(relay.complaints(), "");
    assert!(away.elapsed() < LIMIT * 2);

    // This broker creates topics on request, and neither the relay nor a command asks it to.
    let admin = app.admin();
    app.kafka().delete().await;
    assert!(!app.output(&["contracts", "publish"]).status.success());
    app.append(60..70).await;
    relay.logged("DESTINATION_MISSING").await;
    // A request for all topics creates none.
    let metadata =
        tokio::task::block_in_place(|| admin.inner().fetch_metadata(None, LIMIT)).unwrap();
    assert!(
        metadata
            .topics()
            .iter()
            .all(|topic| topic.name() != app.topic)
    );
}

/// Both once blocked thousands of aggregates, behind a relay that said it was well.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_no_longer_what_it_was_is_said_and_waited_for() {
    let app = TestApp::ready().await;
    let relay = app.serve_fast();
    let topic = app.kafka();
    app.append(0..20).await;
    app.records(20).await;

    let publishes = || app.output(&["contracts", "publish"]).status.success();
    topic.configure(&[("max.message.bytes", "300")]).await;
    assert!(!publishes());
    app.append(20..60).await;
    let described = state(&app, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "DESTINATION_CHANGED");
    topic.configure(&[]).await;
    let mended = Instant::now();
    assert!(app.records(60).await.len() >= 60);
    state(&app, "ACTIVE_READY").await;
    // While something is wrong the relay looks every second, and not every minute.
    let noticed = mended.elapsed();
    assert!(noticed < Duration::from_secs(30), "only after {noticed:?}");

    topic.delete().await;
    assert!(!publishes());
    app.append(60..80).await;
    // The producer waits for the topic about as long as the relay may be silent, so SILENT can come first.
    let described = eventually("a cause other than silence", async || {
        let described = state(&app, "ACTIVE_NOT_READY").await;
        (described["reasons"][0]["code"] != "SILENT").then_some(described)
    })
    .await;
    assert_eq!(described["reasons"][0]["code"], "DESTINATION_MISSING");
    app.create_topic(&app.topic, PARTITIONS).await;
    assert_eq!(app.records(20).await.len(), 20);
    state(&app, "ACTIVE_READY").await;

    let complaints = relay.complaints();
    for code in ["DESTINATION_CHANGED", "DESTINATION_MISSING"] {
        let lines = complaints.lines().filter(|line| line.contains(code));
        assert_eq!(lines.count(), 1, "{complaints}");
    }
    let in_trouble = app.run(&["events", "list"]);
    assert!(!in_trouble.contains("shop.order.placed"), "{in_trouble}");
}

/// A record with its event's date was refused together with its neighbours, or recorded and then deleted by the broker.
#[tokio::test(flavor = "multi_thread")]
async fn no_rule_of_a_topic_about_time_costs_an_event() {
    let app = TestApp::ready().await;
    // Whatever this topic takes is younger than its retention.
    let rules = [
        ("retention.ms", "86400000"),
        ("message.timestamp.before.max.ms", "600000"),
        ("message.timestamp.after.max.ms", "600000"),
    ];
    app.kafka().configure(&rules).await;
    let dated = r#"SELECT countersign.append('shop.order.placed', 'order-' || n,
                          '{"customer": "Ada", "total": "1", "lines": []}',
                          occurred_at => now() + (n % 3 - 1) * interval '20 years')
                     FROM generate_series(1, 60) AS n"#;
    sqlx::query(dated)
        .execute(&mut app.connect().await)
        .await
        .unwrap();
    let relay = app.serve();
    let records = app.records(60).await;
    let dates: HashSet<_> = records.iter().map(|one| &one["occurredAt"]).collect();
    assert_eq!(dates.len(), 3, "each document keeps its date");
    state(&app, "ACTIVE_READY").await;
    assert_eq!(relay.complaints(), "");
}

/// It used to keep its share, and what waited there waited for it though another relay could send.
#[tokio::test(flavor = "multi_thread")]
async fn a_relay_that_loses_its_way_to_the_brokers_leaves_its_partitions_to_others() {
    let mut broker = Broker::start().await;
    let app = TestApp::at(format!("127.0.0.1:{}", broker.port)).await;
    app.prepare();
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();
    let far = profile.replace(&app.brokers, &broker.far.address.to_string());
    std::fs::write(app.path().join("far.toml"), far).unwrap();
    let (near, far) = (app.serve(), app.serve_profile("far.toml"));
    let held = async |expected: [i64; 2]| {
        eventually("partitions are shared like this", async || {
            let held = [lanes_of(&app, &near).await, lanes_of(&app, &far).await];
            (held == expected).then_some(())
        })
        .await;
    };
    held([3, 3]).await;

    broker.far.cut().await;
    app.append(0..60).await;
    app.records(60).await;
    held([6, 0]).await;
    far.logged("BROKER_UNAVAILABLE").await;
    assert_eq!(near.complaints(), "");

    broker.far.mend().await;
    held([3, 3]).await;
    far.logged("brokers: warning cleared after").await;
}

async fn lanes_of(app: &TestApp, relay: &Serving) -> i64 {
    let held = "SELECT count(*) FROM countersign.outbox_lane l
                  JOIN countersign.outbox_worker w ON w.token = l.owner WHERE w.worker LIKE '%:' || $1";
    let held = sqlx::query_scalar(held).bind(relay.id().to_string());
    held.fetch_one(&mut app.connect().await).await.unwrap()
}
