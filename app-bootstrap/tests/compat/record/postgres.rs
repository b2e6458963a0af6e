//! Records a release's PostgreSQL fixture, which later builds must migrate and resume. It leaves
//! events in every state, and captures the output fields of the commands and routes on the way.
//!
//! An event's ID is its aggregate, named after the intended state, and a sequence number:
//! `failed-2` is parked behind `failed-1`. The webhook rejects `rejected-1`.

use crate::app::{PARTITIONS, Serving, TestApp, consumer, eventually};
use crate::interface::Interface;
use crate::postgres::{append, append_payload};
use crate::release::{copy_directory, run};
use crate::service::{Receiver, SUBSCRIPTION, WEBHOOK_URL, operator_api, parse, query, run_action};
use inbound_operator_http::api::BASE;
use rdkafka::message::{Headers as _, Message as _};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// `delivered-1`, `rejected-1` and `rejected-2`.
const PUBLISHED_RECORDS: usize = 3;

/// The settings that give the test the process's status socket and its operator API.
const PROFILE: &str = "runtime-directory = \"run\"\n\n[operators]\nlisten = \"127.0.0.1:0\"\n";

/// Runs the scenario, writes the fixture's files except the dump to `output`, and returns the app.
pub(super) async fn record(output: &Path, interface: &mut Interface) -> TestApp {
    let app = TestApp::ready().await;
    app.edit("[kafka]", &format!("{PROFILE}\n{SUBSCRIPTION}\n[kafka]"));
    save_project(&app, output);

    let receiver = Receiver::start(Some("rejected-1"));
    app.edit(WEBHOOK_URL, &receiver.url);
    interface.add_json("preflight", &query(&app, "preflight"));

    // Runs an operator's action, and captures the fields of its output.
    let mut action = |command: &str, arguments: &str| {
        interface.add_json(command, &run_action(&app, format!("{command} {arguments}").trim_end()));
    };

    // Each change of the publishing system starts an epoch. `cdc-1` is appended while Debezium is
    // meant to publish, and all later events after the return to the relay.
    for (epoch, id) in [("--expected 1 CDC", "cdc-1"), ("--expected 2 POLLING_V2", "delivered-1")] {
        action("outbox freeze", "");
        action("outbox epoch", &format!("{epoch} --approval CHG-1"));
        action("outbox unfreeze", "");
        append(&app, id).await;
    }

    for id in ["rejected-1", "rejected-2", "failed-1", "failed-2", "held-1", "held-2", "paused-1"] {
        append(&app, id).await;
    }

    // These payloads violate the contract's schema.
    for id in ["invalid-1", "skipped-1"] {
        append_payload(&app, id, "{}").await;
    }

    // The relay gives up on an event after three quarters of its requeue horizon.
    let age = "UPDATE countersign.outbox_event SET created_at = created_at - requeue_horizon * 0.8 \
               FROM countersign.outbox_contract WHERE event_id = 'failed-1'";
    let mut database = app.connect().await;
    sqlx::query(age).execute(&mut database).await.unwrap();

    // An operator holds one event, exempts one from retention, and pauses an aggregate.
    action("events hold", "held-1");
    action("events place-legal-hold", "delivered-1");
    action(
        "aggregates pause",
        query(&app, "events show paused-1")[0]["recordKey"].as_str().unwrap(),
    );

    let relay = app.serve();
    eventually("every event reaches its state", async || {
        let counts = "SELECT (SELECT count(*) FROM countersign.outbox_waiting), \
                      (SELECT count(*) FROM countersign.inbox_hold), (SELECT count(*) \
                      FROM countersign.inbox_consumption)";
        let counts: (i64, i64, i64) =
            sqlx::query_as(counts).fetch_one(&mut database).await.unwrap();
        // The queue is empty, the subscription has stored both `rejected` events, and it has
        // applied `delivered-1`.
        (counts == (0, 2, 1)).then_some(())
    })
    .await;

    // Leaves a skipped event, a bulk requeue that is not applied, and a replay that has not begun.
    action("events skip", "skipped-1 --approval CHG-1");
    action("events requeue --all", "--state EXHAUSTED --dry-run");
    run_action(&app, &format!("replay count billing --topic {}", app.topic));
    eventually("the consumer counts the replay", async || {
        query(&app, "replay list")[0]["matched"].as_u64()
    })
    .await;
    inspect(&app, &relay, interface).await;
    assert_eq!(relay.stop().await, Some(0));

    // These stay pending, because the relay has stopped.
    for id in ["pending-1", "pending-2"] {
        append(&app, id).await;
    }

    // Capture the SQL objects, add two session commands, and save the audit log and the topic.
    let catalog = sqlx::query_as::<_, (String, String)>(include_str!("catalog.sql"));
    for (subject, fact) in catalog.fetch_all(&mut database).await.unwrap() {
        interface.add(&subject, fact);
    }

    let store = outbound_persistence_postgres::PostgresStore::new(app.url.parse().unwrap(), 1);
    crate::commands::admit(&store).await;
    fs::write(output.join("audit.jsonl"), app.run(&["audit", "export"])).unwrap();
    fs::write(output.join("topic.jsonl"), topic(&app, interface).await).unwrap();
    app
}

/// Copies the app's folder, with fixed names in place of this run's brokers and topic.
fn save_project(app: &TestApp, output: &Path) {
    copy_directory(app.path(), output);
    let profile = crate::release::read(output.join("countersign.toml"));
    let profile =
        profile.replace(&app.brokers, "localhost:9092").replace(&app.topic, "shop.events");
    fs::write(output.join("countersign.toml"), profile).unwrap();
}

/// Plain SQL that any client can load: no `COPY`, no psql commands and no owner.
pub(crate) fn dump(app: &TestApp) -> String {
    let dump = run(Command::new("pg_dump").args(["--inserts", "--no-owner", &app.url]));
    let noise = |line: &str| {
        line == "--"
            || ["\\restrict", "\\unrestrict", "-- Name: ", "-- Data for "]
                .iter()
                .any(|start| line.starts_with(start))
    };
    let dump: String = dump.split_inclusive('\n').filter(|line| !noise(line.trim_end())).collect();
    dump.replace(";\n\n\n\n", ";\n")
}

/// Captures the output of commands and routes while the relay runs.
async fn inspect(app: &TestApp, relay: &Serving, interface: &mut Interface) {
    let described = eventually("the relay reports failed events and held records", async || {
        let described = app.described();
        let reasons = described.first()?["reasons"].to_string();
        (reasons.contains("TROUBLE") && reasons.contains("RECORDS_HELD")).then_some(described)
    });
    interface.add_json("describe", &described.await);

    for command in [
        "audit list",
        "bulk list",
        "config show",
        "events causes",
        "events list",
        "events show delivered-1",
        "events show failed-1",
        "events show held-2",
        "events show skipped-1",
        "inbox list",
        "outbox status",
        "replay list",
        "aggregates list",
    ] {
        interface.add_json(command, &query(app, command));
    }

    inspect_status_pages(app, relay, interface).await;
    inspect_operator_routes(relay, interface).await;
}

async fn inspect_status_pages(app: &TestApp, relay: &Serving, interface: &mut Interface) {
    let socket = app.path().join(format!("run/{}.sock", relay.id()));
    for page in [
        "/livez",
        "/readyz",
        "/readyz/relay",
        "/readyz/consumer",
        "/readyz/producer",
        "/readyz/append",
    ] {
        let response = inbound_operator_http::fetch(&socket, page).await.unwrap().unwrap();
        interface.add_json(page, &parse(str::from_utf8(response.body()).unwrap()));
    }

    let metrics = inbound_operator_http::fetch(&socket, "/metrics").await.unwrap().unwrap();
    interface.add("route get /metrics", metrics.status().as_u16());
}

/// Captures the status line of each console page, and the API's OpenAPI document.
async fn inspect_operator_routes(relay: &Serving, interface: &mut Interface) {
    let (address, token) = operator_api(relay).await;
    let pages =
        ["", "/events", "/events/failed-1", "/scopes", "/bulk", "/inbox", "/replays", "/audit"];
    for page in pages
        .map(|page| format!("/console{page}"))
        .into_iter()
        .chain([format!("{BASE}/sessions/operators")])
    {
        let mut stream = std::net::TcpStream::connect(&address).unwrap();
        write!(stream, "GET {page} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\ncookie: countersign={token}\r\n\r\n").unwrap();
        interface.add(
            &format!("route get {page}"),
            BufReader::new(stream).lines().next().unwrap().unwrap(),
        );
    }

    let api = inbound_operator_http::Caller::There {
        server: format!("http://{address}"),
        token: token.into(),
    };
    super::declared::openapi(&api.see(&format!("{BASE}/openapi.json")).await.unwrap(), interface);
}

/// The three records that reached Kafka, one JSON document per line.
async fn topic(app: &TestApp, interface: &mut Interface) -> String {
    let consumer = consumer(&app.brokers, &app.topic, PARTITIONS);
    let text = |bytes: Option<&[u8]>| str::from_utf8(bytes.unwrap()).unwrap().to_owned();

    let mut lines = String::new();
    for _ in 0..PUBLISHED_RECORDS {
        let record = eventually("a record", async || {
            Some(consumer.poll(Duration::from_millis(100))?.ok()?.detach())
        })
        .await;
        let headers: Value = record
            .headers()
            .unwrap()
            .iter()
            .map(|header| (header.key, text(header.value)))
            .collect();

        let value = text(record.payload());
        let line = json!({ "partition": record.partition(), "key": text(record.key()), "headers": headers, "value": value });
        lines += &format!("{line}\n");
        interface.add_json("Kafka value", &parse(&value));
        interface.add_json("Kafka headers", &[headers]);
    }
    lines
}
