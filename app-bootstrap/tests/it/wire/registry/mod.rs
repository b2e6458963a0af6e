//! Schema registry formats, and the fixtures that their tests share.

mod confluent;
mod consuming;
mod keys;
pub(crate) mod mutual_tls;
mod publishing;
mod release_tier;

use crate::scene::{LIMIT, Scene, consumer};
use rdkafka::Message as _;
use serde_json::{Value, json};
use std::sync::Arc;
use testkit::line::Line;
use testkit::service::registry::write_schema;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

const PUBLISH: [&str; 2] = ["contracts", "publish"];
const REGISTER: [&str; 3] = ["contracts", "publish", "--register"];

fn use_registry(scene: &Scene, url: &str) {
    scene.edit("[kafka]", &format!("[registry]\nurl = '{url}'\n[kafka]"));
}

/// Adds a destination that is named after its format, and returns its topic, which has one partition.
async fn add_destination(scene: &Scene, format: &str) -> String {
    let topic = format!("{}.{format}", scene.topic);
    scene.create_topic(&topic, 1).await;
    scene.edit(
        "[kafka]",
        &format!("[destinations.{format}]\ntopic = '{topic}'\nformat = '{format}'\n[kafka]"),
    );
    topic
}

fn contract(format: &str) -> String {
    format!("shop.{}", &format[..4])
}

/// Adds a version of the format's contract, and returns the command's output.
fn add_version(scene: &Scene, format: &str, version: u32) -> String {
    let flag = match format {
        "avro" => "--avro",
        "protobuf" => "--message Order --proto",
        _ => "--schema",
    };
    let (name, file) = (contract(format), write_schema(scene, format, version));
    run(
        scene,
        &format!(
            "contracts add --name {name} --version {version} --to {format} --aggregate order {flag} {file}"
        ),
    )
}

fn run(scene: &Scene, command: &str) -> String {
    scene.run(&command.split(' ').collect::<Vec<_>>())
}

/// The first values of partition 0.
fn values(scene: &Scene, topic: &str, count: usize) -> Vec<Vec<u8>> {
    let consumer = consumer(&scene.brokers, topic, 1);
    let next = |_| {
        consumer
            .poll(LIMIT)
            .expect("a record")
            .unwrap()
            .payload()
            .unwrap()
            .to_vec()
    };
    tokio::task::block_in_place(|| (0..count).map(next).collect())
}

/// Configures a mock registry that requires a login, and has version 1 of the Avro schema as id 1 and a recursive one as id 2.
async fn use_mock(scene: &Scene) -> Line {
    let schema =
        std::fs::read_to_string(scene.path().join(write_schema(scene, "avro", 1))).unwrap();
    let recursive = r#"{"type": "record", "name": "Node", "fields": [{"name": "next", "type": ["null", "Node"]}]}"#;
    use_mock_with(scene, move |target, _| match target.split('?').next()? {
        "/schemas/ids/2" => Some(json!({ "schema": recursive })),
        path if path == "/schemas/ids/1" || path.contains(".avro-value") => {
            Some(json!({ "id": 1, "schema": schema }))
        }
        _ => None,
    })
    .await
}

/// Configures a mock registry that requires a login. `respond` gets a request's target and body, and `None` is a 404.
async fn use_mock_with(
    scene: &Scene,
    respond: impl Fn(&str, &Value) -> Option<Value> + Send + Sync + 'static,
) -> Line {
    let respond = Arc::new(respond);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let line = Line::to(listener.local_addr().unwrap()).await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(BufReader::new(stream), Arc::clone(&respond)));
        }
    });
    use_registry(scene, &format!("http://{}", line.address));
    scene.edit("[registry]", "[registry]\nbasic-auth = 'ada:sesame'");
    line
}

async fn answer(
    mut stream: BufReader<TcpStream>,
    respond: Arc<impl Fn(&str, &Value) -> Option<Value>>,
) -> Option<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream
            .read_line(&mut head)
            .await
            .ok()
            .filter(|read| *read > 0)?;
    }
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut request = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut request).await.ok()?;
    let request = serde_json::from_slice(&request).unwrap_or_default();
    let (status, body) = match respond(head.split(' ').nth(1)?, &request) {
        _ if !head.contains("authorization: Basic YWRhOnNlc2FtZQ==\r") => (401, json!({})),
        Some(body) => (200, body),
        None => (404, json!({ "error_code": 40403 })),
    };
    let response = format!(
        "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.to_string().len()
    );
    stream.write_all(response.as_bytes()).await.ok()
}
