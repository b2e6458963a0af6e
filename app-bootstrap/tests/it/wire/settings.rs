//! A destination's format can change only while it has no unresolved events, and its key only with
//! a new topic. A locked contract's event type and tombstone setting cannot change.
//!
//! A destination's settings take effect with `contracts publish`. A contract is locked once
//! `contracts.lock` lists it.

use super::{
    PAYLOAD, REASON, Sent, add_contract, append, assert_fails, configure, read, resend, sql,
    wait_for, wait_for_state, wait_until_delivered,
};
use crate::app::{PARTITIONS, TestApp};
use application_core::relay::ports::Publication;
use application_core::wire::{DestinationFormat, Format, Formats};
use outbound_persistence_sqlite::SqliteStore;
use std::collections::BTreeMap;

#[tokio::test(flavor = "multi_thread")]
async fn format_changes_need_an_empty_destination_and_key_changes_a_new_topic() {
    let publish = ["contracts", "publish"];
    let app = TestApp::ready().await;
    append(&app, "shop.order.placed", "good", "o-1", PAYLOAD).await;
    append(&app, "shop.order.placed", "bad", "o-2", "{}").await;

    // Two pending events prevent the change from the default format, `envelope`.
    configure(&app, "format = \"payload\"");
    assert_fails(&app, &publish, "pending, parked or failed");

    let preflight = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    assert!(preflight.contains("but is published with envelope and hash"), "{preflight}");

    // So does `bad`, which fails validation, until it is skipped.
    let relay = app.serve();
    wait_for_state(&app, "bad", "HOLD").await;
    wait_until_delivered(&app).await;
    assert_fails(&app, &publish, "pending, parked or failed");
    app.run(&[&["events", "skip", "bad"][..], &REASON].concat());

    app.run(&publish);
    assert_eq!(relay.stop().await, Some(0));

    // The change from the default key, `hash`, succeeds only together with a new topic.
    configure(&app, "key = \"aggregate-id\"");
    assert_fails(&app, &publish, "needs a new topic");
    let topic = format!("{}_keyed", app.topic);
    app.create_topic(&topic, PARTITIONS).await;
    app.edit(&app.topic, &topic);
    wait_for(&app, "NOT EXISTS (SELECT FROM countersign.outbox_worker WHERE lease_until > now())")
        .await;
    app.run(&publish);

    // Earlier releases publish with `publish_destination`, which must leave the format and key
    // unchanged. Its last argument is the payload size limit.
    sql(
        &app,
        &format!(
            "SELECT countersign.publish_destination('shop-events', '{topic}', {PARTITIONS}, 5000)"
        ),
    )
    .await;
    append(&app, "shop.order.placed", "new", "o-1", PAYLOAD).await;
    resend(&app, "good").await;

    let _relay = app.serve();
    let records = read(&app, &topic, 2).into_iter();
    let records: BTreeMap<_, _> =
        records.map(|record| (record.header("id").unwrap().to_owned(), record)).collect();

    // The resent event keeps its original format and key. Only the new event has the new ones.
    let original = read(&app, &app.topic, 1).remove(0);
    assert_eq!(original, Sent { timestamp: original.timestamp, ..records["good"].clone() });
    assert_eq!(records["new"].key.as_deref(), Some("o-1"));
    assert_eq!(records["new"].value.as_deref(), Some(PAYLOAD));
}

#[tokio::test(flavor = "multi_thread")]
async fn wire_settings_of_a_locked_contract_cannot_change() {
    let app = TestApp::new().await;
    app.run(&["contracts", "lock"]);
    let lock =
        std::fs::read_to_string(app.path().join("messaging/contracts/contracts.lock")).unwrap();
    // Settings that are not used do not appear in the lock file.
    assert!(!lock.contains("event-type") && !lock.contains("tombstone"), "{lock}");

    add_contract(&app, "clinic.booked", "event-type = \"AppointmentBooked\"");
    let file = app.path().join("messaging/contracts/clinic.booked.v1.toml");
    let terms = std::fs::read_to_string(&file).unwrap();
    for (replacement, expected) in [
        ("", "event-type changed from AppointmentBooked to unset"),
        (
            "event-type = \"AppointmentBooked\"\ntombstone = true",
            "tombstone changed from unset to true",
        ),
        ("event-type = \" \"", "`event-type`: must be 1 to 255 bytes"),
        ("tombstone = \"yes\"", "`tombstone` must be true or false"),
    ] {
        std::fs::write(&file, terms.replace("event-type = \"AppointmentBooked\"", replacement))
            .unwrap();
        assert_fails(&app, &["contracts", "check"], expected);
    }

    // A tombstone's payload is `{}`, which the order's schema rejects.
    let order = app.path().join("messaging/contracts/shop.order.placed.v1.toml");
    std::fs::write(&order, std::fs::read_to_string(&order).unwrap() + "tombstone = true").unwrap();
    assert_fails(&app, &["contracts", "check"], "must accept `{}`");

    configure(&app, "format = \"record\"\nkey = \"hash\"");
    assert_fails(&app, &["config", "check"], "takes the key from the payload");
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_rejects_other_formats() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(&folder.path().join("outbox.db")).await.unwrap();
    let publish = async |format| {
        let mut formats = Formats::default();
        let settings = DestinationFormat { format, ..DestinationFormat::default() };
        formats.destinations.insert("shop-events".to_owned(), settings);
        application_core::relay::ports::Catalog::publish(&store, &Publication::default(), &formats)
            .await
    };
    publish(Format::Envelope).await.unwrap();

    let error = publish(Format::Payload).await.unwrap_err().to_string();
    assert!(
        error.contains("shop-events has format = \"payload\"") && error.contains("use PostgreSQL"),
        "{error}"
    );
}
