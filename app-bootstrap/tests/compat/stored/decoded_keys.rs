//! After an upgrade, a held record must keep its receiver's responses and its key as decoded from
//! Avro, by which an erasure finds it.
//!
//! The receiver rejected one record of `retried` and one of `erased`. Those are the decoded keys.
//! A record whose attempts are used up is *held* in `inbox_hold`, with its failure in `trouble`. An
//! *erasure* deletes everything that is stored for a key.

use super::erasure::{apply, approve};
use super::snapshot::{restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::TestApp;
use crate::postgres::{column, produce, wait_for_sql_value};
use crate::service::{REGISTRY_URL, Receiver, WEBHOOK_URL, query, run_action};
use serde_json::{Value, json};
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use testkit::http::{read_request, respond};

const HELD: &str = "SELECT concat(string_agg(event_id, ' ' ORDER BY event_id)) FROM countersign.inbox_hold WHERE trouble IS NOT NULL";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 1] = ["inbox list"];

#[tokio::test(flavor = "multi_thread")]
async fn held_records_keep_their_decoded_keys_and_responses() {
    scenario("decoded-keys", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::migrated().await;
    let (receiver, registry) = (Receiver::answering(|_| 503), start_registry());

    let profile = format!(
        r#"environment = "development"
database = "secret://env/DATABASE_URL"

[operators]
listen = "127.0.0.1:0"

[registry]
url = "{registry}"

[kafka]
brokers = ["{}"]

[subscriptions.billing]
topic = "{}"
id = "json:/messageId"
key-format = "registry"
url = "{}"
secret = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
retry-schedule = ["10ms"]
"#,
        app.brokers, app.topic, receiver.url
    );

    fs::write(app.path().join("countersign.toml"), profile).unwrap();
    // A profile that only consumes has no contract files.
    fs::remove_dir_all(app.path().join("messaging")).unwrap();

    let records = [message("retried", 1), message("erased", 1)];
    produce(&app, &app.topic, &records).await;
    let serving = app.serve();
    wait_for_sql_value(&app, HELD, "erased-1 retried-1").await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit(&receiver.url, WEBHOOK_URL);
    app.edit(&registry, REGISTRY_URL);
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);
    let receiver = Receiver::start(None);
    app.edit(WEBHOOK_URL, &receiver.url);
    app.edit(REGISTRY_URL, &start_registry());

    // The receiver's responses have survived.
    let held = query(&app, "inbox list");
    let retried = held.iter().find(|row| row["eventId"] == "retried-1");
    let retried = retried.unwrap()["record"].as_str().unwrap();
    let attempts = run_action(&app, &format!("inbox attempts {retried}"));
    let responses = attempts.iter().map(|row| (&row["status"], &row["excerpt"]));
    // The retry schedule has one delay, so there were two attempts.
    let response = (&json!(503), &json!("cannot process retried-1"));
    assert_eq!(Vec::from_iter(responses), [response; 2]);

    // An erasure finds the other record by its decoded key.
    produce(&app, &app.topic, &[message("retried", 2)]).await;
    let serving = app.serve();
    run_action(&app, "events erase --aggregate erased");
    approve(&app, &serving, "erased").await;
    apply(&app, "erased");
    assert_eq!(column(&app, HELD).await, ["retried-1"]);

    // The new record has waited behind the held one, so both have the same key.
    run_action(&app, &format!("inbox retry {retried}"));
    let accepted = receiver.wait_for(&["retried-2"]).await;
    assert_eq!(accepted, ["retried-1", "retried-2"]);

    let envelope = receiver.envelope("retried-1").await;
    assert_eq!(envelope["aggregate"]["id"], "retried");
    assert_eq!(serving.stop().await, Some(0));
}

/// A record with the id `KEY-NUMBER`. Its key is in the schema registry's wire format: a zero byte,
/// the schema id 1 in four bytes, and an Avro string. Avro writes a short string's length doubled.
fn message(key: &str, number: u32) -> Value {
    let length = char::from(u8::try_from(2 * key.len()).unwrap());
    let value = json!({ "messageId": format!("{key}-{number}") }).to_string();
    json!({ "partition": 0, "key": format!("\0\0\0\0\x01{length}{key}"), "headers": {}, "value": value })
}

/// Starts a mock schema registry in which id 1 is the schema `"string"`, and returns its URL.
fn start_registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            match read_request(&mut stream) {
                Some((head, _)) if head.starts_with("GET /schemas/ids/1") => {
                    respond(stream, 200, r#"{"schema": "\"string\""}"#);
                }
                _ => respond(stream, 404, r#"{"error_code": 40403}"#),
            }
        }
    });
    url
}
