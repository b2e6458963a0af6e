//! Tests of the wire formats that use a schema registry (Avro, Protobuf and JSON Schema), and their
//! shared fixtures.

mod confluent;
mod consuming;
mod evolution;
mod keys;
pub(crate) mod mutual_tls;
mod publishing;
mod release_tier;
mod rules;
mod types;

use crate::app::{LIMIT, TestApp, consumer};
use rdkafka::Message as _;
use serde_json::json;
use testkit::service::mock_registry::{use_mock_with, use_registry};
use testkit::service::registry::write_schema;
use testkit::tcp_proxy::TcpProxy;

const PUBLISH: [&str; 2] = ["contracts", "publish"];
const REGISTER: [&str; 3] = ["contracts", "publish", "--register"];

/// Adds a destination that is named after its format, and returns its topic, which has one
/// partition.
async fn add_destination(app: &TestApp, format: &str) -> String {
    let topic = format!("{}.{format}", app.topic);
    app.create_topic(&topic, 1).await;
    app.edit(
        "[kafka]",
        &format!("[destinations.{format}]\ntopic = '{topic}'\nformat = '{format}'\n[kafka]"),
    );
    topic
}

/// The name of the format's contract: `shop.avro`, `shop.json` or `shop.prot`.
fn contract(format: &str) -> String {
    format!("shop.{}", &format[..4])
}

/// Adds a version of the format's contract, and returns the command's output.
fn add_version(app: &TestApp, format: &str, version: u32) -> String {
    let flag = match format {
        "avro" => "--avro",
        "protobuf" => "--message Order --proto",
        _ => "--schema",
    };

    let (name, file) = (contract(format), write_schema(app, format, version));
    run(
        app,
        &format!(
            "contracts add --name {name} --version {version} --to {format} --aggregate order {flag} {file}"
        ),
    )
}

/// Runs a `countersign` command that must succeed, and returns its output.
fn run(app: &TestApp, command: &str) -> String {
    app.run(&command.split(' ').collect::<Vec<_>>())
}

/// The first values of partition 0.
fn values(app: &TestApp, topic: &str, count: usize) -> Vec<Vec<u8>> {
    let consumer = consumer(&app.brokers, topic, 1);
    let next = |_| consumer.poll(LIMIT).expect("a record").unwrap().payload().unwrap().to_vec();
    tokio::task::block_in_place(|| (0..count).map(next).collect())
}

/// Configures a mock registry that requires a login, and has version 1 of the Avro schema as id 1
/// and a recursive one as id 2. The first is also under the subject of the `avro` destination.
async fn use_mock(app: &TestApp) -> TcpProxy {
    let schema = std::fs::read_to_string(app.path().join(write_schema(app, "avro", 1))).unwrap();
    let recursive = r#"{"type": "record", "name": "Node", "fields": [{"name": "next", "type": ["null", "Node"]}]}"#;
    use_mock_with(app, move |target, _| match target.split('?').next()? {
        "/schemas/ids/2" => Some(json!({ "schema": recursive })),
        path if path == "/schemas/ids/1" || path.contains(".avro-value") => {
            Some(json!({ "id": 1, "schema": schema }))
        }
        _ => None,
    })
    .await
}
