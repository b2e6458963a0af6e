//! After an upgrade, a subscription to a topic that another producer writes must keep its start
//! offsets and held records, and derive the same event ids, so that it delivers nothing twice.
//!
//! `early-1` precedes the start. `applied-1` and a CloudEvent were delivered. The receiver rejected
//! `rejected-1`, which has a binary key, so `rejected-2` and a tombstone wait behind it. One more
//! record is held because it has no id.

use super::snapshot::{committed, restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{TestApp, eventually};
use crate::postgres::{column, execute, produce, wait_for_sql_value};
use crate::service::{Receiver, WEBHOOK_URL, query, run_action};
use rdkafka::admin::AdminOptions;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// The records that the release wrote to the topic: `early-1` and six more.
const RELEASED_RECORDS: i64 = 7;
/// The failure class of each stored record, or `waiting` if it is behind a failed one.
const HELD: &str = "SELECT concat(string_agg(coalesce(trouble, 'waiting'), ' ' ORDER BY trouble)) FROM countersign.inbox_hold";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 2] = ["subscriptions list", "inbox list"];

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_subscription_keeps_its_start_ids_and_held_records() {
    scenario("external", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::migrated().await;
    let receiver = Receiver::start(Some("rejected-1"));

    let profile = format!(
        r#"environment = "development"
database = "secret://env/DATABASE_URL"

[kafka]
brokers = ["{}"]

[subscriptions.billing]
topic = "{}"
start = "latest"
id = "json:/messageId"
url = "{}"
secret = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
retry-schedule = ["10ms"]
"#,
        app.brokers, app.topic, receiver.url
    );
    fs::write(app.path().join("countersign.toml"), profile).unwrap();

    // A profile that only consumes has no contract files.
    fs::remove_dir_all(app.path().join("messaging")).unwrap();
    produce(&app, &app.topic, &[message("early", "early-1")]).await;

    let serving = app.serve();
    let started = "SELECT count(start_offsets)::text FROM countersign.inbox_subscription";
    wait_for_sql_value(&app, started, "1").await;

    let binary = json!({ "base64": "AAD/Bw==" });
    let records = [
        message("applied", "applied-1"),
        cloud_event(),
        message(binary.clone(), "rejected-1"),
        message(binary.clone(), "rejected-2"),
        json!({ "partition": 0, "key": binary, "headers": {}, "value": null }),
        json!({ "partition": 0, "key": "unidentified", "headers": {}, "value": "{}" }),
    ];
    produce(&app, &app.topic, &records).await;

    wait_for_sql_value(&app, HELD, "HANDLER_FAILED UNREADABLE waiting waiting").await;
    await_commits(&app, RELEASED_RECORDS).await;
    assert_eq!(serving.stop().await, Some(0));

    app.edit(&receiver.url, WEBHOOK_URL);
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);

    // Delete the group's offsets, and rewind those in the database. Everything is then read again
    // from the stored start, so each record must get the id that the release gave it.
    let group = "SELECT group_id FROM countersign.inbox_subscription";
    let group = column(&app, group).await.remove(0);
    let (admin, options) = (app.admin(), AdminOptions::new());
    let deleted = admin.delete_groups(&[&group], &options).await;
    deleted.unwrap().remove(0).unwrap();

    let rewind = "UPDATE countersign.inbox_partition SET next_offset = start_offsets[partition + 1]
                    FROM countersign.inbox_subscription";
    execute(&app, rewind).await;

    // Two of these records repeat delivered ones, so only `applied-2` is new.
    let receiver = Receiver::start(None);
    app.edit(WEBHOOK_URL, &receiver.url);
    let records = [message("applied", "applied-1"), cloud_event(), message("applied", "applied-2")];
    produce(&app, &app.topic, &records).await;
    let serving = app.serve();
    await_commits(&app, RELEASED_RECORDS + records.len() as i64).await;
    assert_eq!(receiver.wait_for(&["applied-2"]).await, ["applied-2"]);

    // A retry of `rejected-1` frees the records behind it. The one without an id stays held.
    let held = query(&app, "inbox list");
    let rejected = held.iter().find(|record| record["eventId"] == "rejected-1");
    let rejected = rejected.unwrap()["record"].as_str().unwrap();
    run_action(&app, &format!("inbox retry {rejected}"));
    wait_for_sql_value(&app, HELD, "UNREADABLE").await;
    let accepted = receiver.wait_for(&["rejected-2"]).await;
    assert_eq!(accepted[..3], ["applied-2", "rejected-1", "rejected-2"]);

    let envelope = receiver.envelope("rejected-1").await;
    assert_eq!(envelope["payload"], json!({ "messageId": "rejected-1" }));
    // The tombstone has a derived id, and was accepted last.
    let tombstone = receiver.envelope(&accepted[3]).await;
    assert_eq!(tombstone["contractId"], "external.tombstone");
    assert_eq!(tombstone["aggregate"]["id"], envelope["aggregate"]["id"]);
    assert_eq!(serving.stop().await, Some(0));

    // The release has also stored where ids come from, so that source cannot change.
    app.edit("json:/messageId", "offset");
    app.serve().logged("`id` cannot change from").await;
}

fn message(key: impl Into<Value>, id: &str) -> Value {
    let value = json!({ "messageId": id }).to_string();
    json!({ "partition": 0, "key": key.into(), "headers": {}, "value": value })
}

fn cloud_event() -> Value {
    let headers =
        json!({ "ce_specversion": "1.0", "ce_id": "1", "ce_source": "/pay", "ce_type": "Paid" });
    json!({ "partition": 0, "key": "cloud", "headers": headers, "value": r#"{"paid": true}"# })
}

async fn await_commits(app: &TestApp, records: i64) {
    eventually("the subscription commits every record", async || {
        (committed(app).await == records).then_some(())
    })
    .await;
}
