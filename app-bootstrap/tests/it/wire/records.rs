//! The relay sends exactly these keys, values and headers in each wire format, and resends an event
//! in its original format. In the `record` format, the payload itself describes the Kafka record.
//!
//! `append_full` appends an event of the aggregate `a "ö"` with every optional field, whose fixed
//! values the assertions repeat. It takes the event's id and sequence.

use super::{
    PAYLOAD, REASON, Sent, TRACEPARENT, add_contract, append, append_full, assert_fails, configure,
    read, resend, sql, switch_format, wait_for, wait_for_state,
};
use crate::app::{PARTITIONS, TestApp};
use serde_json::{Value, json};
use sqlx::Executor as _;

#[tokio::test(flavor = "multi_thread")]
async fn writes_each_format_and_resends_in_the_original_one() {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"envelope\"\nkey = \"aggregate-id\"");
    add_contract(&app, "clinic.booked", "event-type = \"AppointmentBooked\"");
    app.prepare();

    let _relay = app.serve();

    // Send one event in each of four formats, switching to the next format after each.
    let formats = ["envelope", "payload", "cloudevents", "cloudevents-structured", "envelope"];
    for (pair, number) in formats.windows(2).zip(1..) {
        append_full(&app, &format!("e-{number}"), number).await;
        switch_format(&app, pair[0], pair[1]).await;
    }

    for number in 1..=4 {
        resend(&app, &format!("e-{number}")).await;
    }

    let records = read(&app, &app.topic, 8);
    for (first, again) in records.iter().zip(&records[4..]) {
        assert_eq!(first.key.as_deref(), Some("a \"ö\""));
        first.assert_placed_by("a \"ö\"", PARTITIONS);
        assert_eq!(*first, Sent { timestamp: first.timestamp, ..again.clone() });
    }

    let trace = format!("traceparent={TRACEPARENT} tracestate=a=b");
    let envelope: Value = serde_json::from_str(records[0].value.as_ref().unwrap()).unwrap();

    // Records 0 to 3 are in the order of `formats`.
    assert_eq!(envelope["aggregate"]["sequence"], 1);
    assert_eq!(
        records[0].header_lines(),
        format!("id=e-1 contract-id=clinic.booked payload-version=1 {trace}")
    );
    assert_eq!(records[1].value.as_deref(), Some(PAYLOAD));
    assert_eq!(
        records[1].header_lines(),
        format!(
            "id=e-2 contract-id=clinic.booked payload-version=1 event-type=AppointmentBooked destination=shop-events \
             aggregate-type=appointment aggregate-id=a \"ö\" aggregate-sequence=2 event-index=2 \
             occurred-at=2026-07-28T05:10:30.123Z correlation-id=c-1 causation-id=e-0 tenant-id=acme {trace}"
        )
    );
    assert_eq!(records[2].value.as_deref(), Some(PAYLOAD));
    assert_eq!(
        records[2].header_lines(),
        format!(
            "ce_specversion=1.0 ce_id=e-3 ce_contractid=clinic.booked ce_payloadversion=1 ce_type=AppointmentBooked \
             ce_source=/shop-events ce_aggregatetype=appointment ce_subject=a \"ö\" ce_aggregatesequence=3 \
             ce_eventindex=2 ce_time=2026-07-28T05:10:30.123Z ce_correlationid=c-1 ce_causationid=e-0 ce_tenantid=acme \
             ce_traceparent={TRACEPARENT} ce_tracestate=a=b content-type=application/json {trace}"
        )
    );
    assert_eq!(
        records[3].value.clone().unwrap(),
        format!(
            concat!(
                r#"{{"specversion":"1.0","id":"e-4","contractid":"clinic.booked","payloadversion":"1","#,
                r#""type":"AppointmentBooked","source":"/shop-events","aggregatetype":"appointment","subject":"a \"ö\"","#,
                r#""aggregatesequence":"4","eventindex":"2","time":"2026-07-28T05:10:30.123Z","correlationid":"c-1","#,
                r#""causationid":"e-0","tenantid":"acme","traceparent":"{}","tracestate":"a=b","#,
                r#""datacontenttype":"application/json","data":{}}}"#
            ),
            TRACEPARENT, PAYLOAD
        )
    );
    assert_eq!(
        records[3].header_lines(),
        format!("content-type=application/cloudevents+json; charset=UTF-8 {trace}")
    );
}

/// Null and empty keys, values and headers stay distinct, and a record without a key is partitioned
/// by its aggregate id. A key that is not a string is rejected at the append, while such a value
/// makes the relay fail the event.
#[tokio::test(flavor = "multi_thread")]
async fn record_format_sends_exactly_the_payloads_record() {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"record\"");
    add_contract(&app, "legacy.row", "");
    app.prepare();

    let long_key = "ключ\n".repeat(500);
    let headers = json!([["id", "1"], ["none", null], ["empty", ""], ["id", "2"]]);
    let an_hour_ago =
        i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap() - 3_600_000;
    for (id, payload) in [
        (
            "full",
            json!({"key": long_key, "value": "[1, 2]", "headers": headers, "timestamp": an_hour_ago}),
        ),
        ("nulls", json!({"key": null, "value": null, "headers": []})),
        ("empty", json!({"key": "", "value": "", "headers": []})),
        ("malformed", json!({"key": "k", "value": {"secret": 1}})),
        ("behind", json!({"key": "k", "value": "behind"})),
    ] {
        append(&app, "legacy.row", id, id, &payload.to_string()).await;
    }

    let bad_key = r#"SELECT countersign.append('legacy.row', 'a', '{"key": 7}')"#;
    let error = app.connect().await.execute(bad_key).await.unwrap_err();

    // CS001 is the SQLSTATE of an invalid argument.
    assert_eq!(error.as_database_error().unwrap().code().unwrap(), "CS001");

    let _relay = app.serve();
    let mut records = read(&app, &app.topic, 3);
    records.sort_by_key(|record| record.key.clone());
    let [nulls, empty, full] = records.try_into().unwrap();
    assert_eq!((&nulls.key, &nulls.value, nulls.headers.len()), (&None, &None, 0));

    nulls.assert_placed_by("nulls", PARTITIONS);
    assert_eq!((empty.key.as_deref(), empty.value.as_deref()), (Some(""), Some("")));
    empty.assert_placed_by("", PARTITIONS);
    assert_eq!(full.key.as_ref(), Some(&long_key));
    assert_eq!((full.value.as_deref(), full.timestamp), (Some("[1, 2]"), an_hour_ago));
    assert_eq!(full.header_lines(), "id=1 none=NULL empty= id=2");
    full.assert_placed_by(&long_key, PARTITIONS);

    // Another aggregate with the same key waits behind the malformed record.
    wait_for(&app, "(SELECT count(*) = 2 FROM countersign.outbox_parked)").await;
    let shown = app.run(&["events", "show", "malformed"]);
    assert!(
        shown.contains("/value: must be a string or null") && !shown.contains("secret"),
        "{shown}"
    );

    app.run(&[&["events", "skip", "malformed"][..], &REASON].concat());
    let records = read(&app, &app.topic, 4);
    let behind = records.iter().find(|record| record.value.as_deref() == Some("behind"));
    behind.unwrap().assert_placed_by("k", PARTITIONS);
}

/// A compacted topic and a tombstone contract each need `compaction = "allowed"`. A tombstone has
/// no value, so its metadata is in headers, even in the formats that normally put it in the value.
#[tokio::test(flavor = "multi_thread")]
async fn compacted_topics_and_tombstones_need_the_opt_in() {
    let publish = ["contracts", "publish"];
    let app = TestApp::migrated().await;
    let topic = format!("{}_compacted", app.topic);
    let compacted = [("cleanup.policy", "compact")];
    app.topic_named(&topic).create(1, &compacted).await;
    app.edit(&app.topic, &topic);
    app.run(&["migrate"]);
    assert_fails(&app, &publish, "cleanup.policy is compact");

    add_contract(&app, "clinic.erased", "tombstone = true");
    assert_fails(&app, &publish, "destinations.shop-events.compaction");
    configure(&app, "format = \"envelope\"\ncompaction = \"allowed\"");
    app.run(&publish);

    let _relay = app.serve();

    // Send one tombstone in each of the first three formats, with the format as its event id.
    for pair in ["envelope", "payload", "cloudevents-structured", "cloudevents"].windows(2) {
        append(&app, "clinic.erased", pair[0], "a-1", "{}").await;
        switch_format(&app, pair[0], pair[1]).await;
    }

    let records = read(&app, &topic, 3);
    assert!(
        records.iter().all(|record| record.value.is_none() && record.key == records[0].key),
        "{records:?}"
    );
    assert_eq!(records[0].header("aggregate-id"), Some("a-1"));
    assert_eq!(records[1].header("id"), Some("payload"));
    assert_eq!(records[2].header("ce_id"), Some("cloudevents-structured"));
    assert_eq!(records[2].header("content-type"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operator_and_relay_roles_suffice() {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"cloudevents\"\nkey = \"aggregate-id\"");
    add_contract(&app, "clinic.booked", "event-type = \"AppointmentBooked\"");
    app.run(&["migrate"]);

    let as_role = |role: &str| format!("{}?options=-c%20role%3Dcountersign_{role}", app.url);
    let operate = |arguments: &[&str]| {
        let output =
            app.command(arguments).env("DATABASE_URL", as_role("operator")).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };

    operate(&["contracts", "publish"]);
    sql(
        &app,
        "SET ROLE countersign_business; \
         SELECT countersign.append('shop.order.placed', '7', '{}', event_id => 'bad'), \
         countersign.append('clinic.booked', '7', '{}')",
    )
    .await;

    let _relay = app.serve_with("countersign.toml", &[("DATABASE_URL", &as_role("relay"))]);
    wait_for_state(&app, "bad", "HOLD").await;
    operate(&[&["events", "skip", "bad"][..], &REASON].concat());
    assert_eq!(read(&app, &app.topic, 1)[0].header("ce_type"), Some("AppointmentBooked"));
}
