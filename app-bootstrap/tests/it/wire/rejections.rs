//! A record that Kafka rejects fails only its own event, in every wire format. That event becomes
//! `EXHAUSTED`, and later events of other aggregates in the same partition are delivered.

use super::{
    REASON, add_contract, alter_topic, append, configure, read, sql, wait_for_state,
    wait_until_delivered,
};
use crate::app::{PARTITIONS, TestApp};
use domain_core::lane::partition_of;
use serde_json::json;

const HOUR_MS: i64 = 3_600_000;

/// Texts that share a partition, whether as a record key or as an aggregate id.
fn keys_of_one_partition() -> impl Iterator<Item = String> {
    let keys = (0..u32::MAX).map(|number| format!("k-{number}"));
    keys.filter(|key| partition_of(key.as_bytes(), PARTITIONS) == 0)
}

/// Waits until the event has failed, and asserts that `events show` gives its class and reason.
async fn assert_rejected(app: &TestApp, id: &str, class: &str, reason: &str) {
    wait_for_state(app, id, "EXHAUSTED").await;
    let shown = app.run(&["events", "show", id]);
    assert!(shown.contains(class) && shown.contains(reason), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn fails_only_the_invalid_records_of_a_partition() {
    let app = TestApp::migrated().await;
    // The topic requires a key, and a timestamp within an hour of the broker's clock.
    let limits = [
        ("cleanup.policy", "compact"),
        ("message.timestamp.before.max.ms", "3600000"),
        ("message.timestamp.after.max.ms", "3600000"),
    ];
    alter_topic(&app, &limits).await;
    // In the `record` format, the payload gives the record's key, value, timestamp and headers.
    configure(&app, "format = \"record\"\ncompaction = \"allowed\"");
    add_contract(&app, "legacy.row", "");
    app.run(&["contracts", "publish"]);

    let now = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let mut keys = keys_of_one_partition();
    let (timestamp, refused) = ("message.timestamp.after.max.ms", "RECORD_REFUSED");
    // An array whose first element has a very long field name, followed by 1,100 empty objects.
    let wide = format!(r#"{{"l":[{{"{}":1}}{}]}}"#, "n".repeat(1_000), ",{}".repeat(1_100));
    let expand = json!({"converter": "json", "expand": {"name": "payload", "nulls": false, "emptyArrays": false}});

    // Each case is (event id, payload, expected failure class, part of the expected reason).
    let rejected = [
        ("ahead", json!({"timestamp": now + 2 * HOUR_MS}), refused, timestamp),
        ("old", json!({"timestamp": now - 2 * HOUR_MS}), refused, timestamp),
        ("last", json!({"timestamp": i64::MAX}), refused, timestamp),
        ("keyless", json!({"key": null}), refused, "compacted topic"),
        // Expansion repeats the long name in each element, after `append` has checked the size.
        ("expanded", json!({"value": wide, "encoding": expand}), "RECORD_TOO_LARGE", "too large"),
    ];

    // Follow each invalid event with a valid one that has another key in the same partition.
    for (id, members, ..) in &rejected {
        let (key, mut payload) = (keys.next().unwrap(), members.clone());
        let members = payload.as_object_mut().unwrap();
        members.entry("key").or_insert(json!(key));
        append(&app, "legacy.row", id, &key, &payload.to_string()).await;

        let (id, key) = (format!("after-{id}"), keys.next().unwrap());
        let valid =
            json!({"key": key, "value": id, "timestamp": now, "headers": [["", ""], ["ü", null]]});
        append(&app, "legacy.row", &id, &key, &valid.to_string()).await;
    }

    let relay = app.serve();
    let records = read(&app, &app.topic, rejected.len());
    for ((id, _, class, reason), record) in rejected.iter().zip(records) {
        assert_eq!(record.value, Some(format!("after-{id}")));
        assert_rejected(&app, id, class, reason).await;
    }
    // The relay blames the records, and not the topic's settings.
    assert!(!relay.log().contains("DESTINATION_CHANGED"));

    // Once the topic allows timestamps a day ahead, a requeue sends the record unchanged.
    alter_topic(&app, &[("message.timestamp.after.max.ms", "86400000")]).await;
    let reason_without_approval = &REASON[..4];
    app.run(&[&["events", "requeue", "ahead"][..], reason_without_approval].concat());
    let records = read(&app, &app.topic, rejected.len() + 1);
    assert_eq!(records.last().unwrap().timestamp, now + 2 * HOUR_MS);
}

/// A record that is larger than a log segment passes every size check before the broker's.
#[tokio::test(flavor = "multi_thread")]
async fn fails_only_the_oversized_record_in_each_format() {
    let app = TestApp::migrated().await;
    let limits = [("segment.bytes", "1048576"), ("max.message.bytes", "2000000")];
    alter_topic(&app, &limits).await;
    configure(&app, "key = \"aggregate-id\"\nrecord-bytes = 2000000");
    add_contract(&app, "clinic.booked", "");
    app.run(&["contracts", "publish"]);

    let _relay = app.serve();
    let large = json!({"text": "x".repeat(1_100_000)}).to_string();
    let mut keys = keys_of_one_partition();
    for format in ["envelope", "payload", "cloudevents", "cloudevents-structured"] {
        // Switch the destination's format in the database, and keep its other settings.
        let publish = format!(
            "SELECT countersign.publish_binding(destination, topic, partitions, maximum_payload_bytes, tenants, \
             '{format}', NULL) FROM countersign.outbox_destination"
        );
        sql(&app, &publish).await;

        // The oversized event's id is the format's name.
        let after = format!("after-{format}");
        append(&app, "clinic.booked", format, &keys.next().unwrap(), &large).await;
        append(&app, "clinic.booked", &after, &keys.next().unwrap(), "{}").await;
        wait_for_state(&app, &after, "DELIVERY_RECORDED").await;
        assert_rejected(&app, format, "RECORD_TOO_LARGE", "segment").await;

        app.run(&[&["events", "skip", format][..], &REASON].concat());
        wait_until_delivered(&app).await;
    }
}
