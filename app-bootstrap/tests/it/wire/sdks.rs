//! The `CloudEvents` SDKs for Python and Java read the relay's records from Kafka, in both content
//! modes.

use crate::app::TestApp;
use crate::wire::{
    PAYLOAD, TRACEPARENT, add_contract, append, append_full, configure, switch_format,
};
use serde_json::{Value, json};
use std::process::Command;

/// Runs a program in `tests/cloudevents`, which prints each event's attributes and data as a line
/// of JSON.
async fn assert_sdk_reads_both_modes(language: &str) {
    let app = TestApp::migrated().await;
    configure(&app, "format = \"cloudevents\"\nkey = \"aggregate-id\"\ncompaction = \"allowed\"");
    add_contract(&app, "clinic.booked", "event-type = \"AppointmentBooked\"");
    add_contract(&app, "clinic.erased", "tombstone = true");
    app.prepare();

    let _relay = app.serve();
    // Send one event in binary mode, one in structured mode, and a tombstone. `append_full` takes
    // an event id and a sequence, and sets every optional field to the values expected below.
    append_full(&app, "e-1", 1).await;
    switch_format(&app, "cloudevents", "cloudevents-structured").await;
    append_full(&app, "e-2", 2).await;
    append(&app, "clinic.erased", "e-3", "a \"ö\"", "{}").await;

    let record_count = "3";
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cloudevents/read.sh"))
        .args([language, &app.brokers, &app.topic, record_count])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let events = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let events: Vec<Value> = events.map(Result::unwrap).collect();
    for (event, number) in events[..2].iter().zip(1..) {
        let expected = json!({
            "specversion": "1.0", "id": format!("e-{number}"), "source": "/shop-events", "type": "AppointmentBooked",
            "subject": "a \"ö\"", "time": "2026-07-28T05:10:30.123Z", "datacontenttype": "application/json",
            "contractid": "clinic.booked", "payloadversion": "1", "aggregatetype": "appointment",
            "aggregatesequence": number.to_string(), "eventindex": "2", "correlationid": "c-1", "causationid": "e-0",
            "tenantid": "acme", "traceparent": TRACEPARENT, "tracestate": "a=b",
            "data": serde_json::from_str::<Value>(PAYLOAD).unwrap(),
        });
        assert_eq!(*event, expected);
    }

    let tombstone = &events[2];
    assert_eq!((&tombstone["type"], &tombstone["data"]), (&json!("clinic.erased"), &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_python_sdk_reads_both_modes() {
    assert_sdk_reads_both_modes("python").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_java_sdk_reads_both_modes() {
    assert_sdk_reads_both_modes("java").await;
}
