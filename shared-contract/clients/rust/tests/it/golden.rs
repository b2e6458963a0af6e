//! The Rust client stores exactly the bytes of the golden vectors, and rejects the invalid ones.
//! The vectors are the inputs and expected results in `shared-contract/golden`.
//! The assertions on their number guard against a file that has lost its cases.

use crate::database::{golden, with_outbox};
use countersign::{Append, Contract, Error, Event, Outbox, Writer};
use serde::Serialize;
use serde_json::Value;
use sqlx::PgPool;
use std::time::SystemTime;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// An event as the outbox has stored it.
#[derive(Debug)]
struct StoredEvent {
    envelope: String,
    envelope_sha256: String,
    key: String,
    partition: i32,
}

/// Appends a vector, returns the stored event and rolls back. It calls the `Writer` directly, so
/// only the database validates the event, and the contract needs no schema.
async fn append(pool: &PgPool, given: &Value) -> Result<StoredEvent, Error> {
    let text = |name: &str| given[name].as_str();
    let number =
        |name: &str| given[name].as_i64().map(|number| i32::try_from(number).expect("32 bits"));

    // `Append` needs a `'static` contract, so the test leaks one.
    let contract: &str = Box::leak(text("contract").expect("a contract").into());
    let occurred_at =
        text("occurred_at").map(|at| OffsetDateTime::parse(at, &Rfc3339).expect("an instant"));

    let event = Append {
        contract: Box::leak(Box::new(Contract::new(contract, number("version").unwrap_or(1), ""))),
        aggregate_id: text("aggregate_id").expect("an aggregate"),
        sequence: given["sequence"].as_i64(),
        event_id: text("event_id").expect("an event"),
        payload: text("payload").expect("a payload"),
        schema_sha256: text("schema_sha256"),
        index: number("event_index").unwrap_or(0),
        occurred_at: occurred_at.map(SystemTime::from),
        correlation_id: text("correlation_id"),
        causation_id: text("causation_id"),
        traceparent: text("traceparent"),
        tracestate: text("tracestate"),
        tenant_id: text("tenant_id"),
    };

    let mut tx = pool.begin().await.expect("begun");
    tx.append(&event).await?;
    // A destination's lanes have consecutive numbers, so `lane - first_lane` is the partition.
    let stored = "SELECT convert_from(envelope_bytes, 'UTF8'), encode(envelope_sha256, 'hex'), partition_key_text, \
                  lane - first_lane FROM countersign.outbox_event NATURAL JOIN countersign.outbox_contract \
                  NATURAL JOIN countersign.outbox_destination";
    let (envelope, envelope_sha256, key, partition): (String, String, String, i32) =
        sqlx::query_as(stored).fetch_one(&mut *tx).await.expect("one event");
    Ok(StoredEvent { envelope, envelope_sha256, key, partition })
}

#[test]
fn valid_appends_store_the_golden_bytes() {
    with_outbox("valid", |pool| async move {
        let golden = golden("valid.json");
        let vectors = golden["vectors"].as_array().expect("vectors");
        for vector in vectors {
            let name = &vector["name"];
            let stored = append(&pool, &vector["append"]).await;
            let StoredEvent { envelope, envelope_sha256, key, partition } =
                stored.unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(envelope, vector["envelope"], "{name}");
            assert_eq!(envelope_sha256, vector["envelope_sha256"], "{name}");
            assert_eq!(key, vector["key"], "{name}");
            assert_eq!(partition, vector["partition"], "{name}");
        }
        assert!(vectors.len() > 20);
    });
}

#[test]
fn every_invalid_append_is_refused_by_name() {
    with_outbox("invalid", |pool| async move {
        let golden = golden("invalid.json");
        let cases = golden["refused"].as_array().expect("cases");
        for case in cases {
            let name = &case["name"];
            let refused = append(&pool, &case["append"]).await;
            let Err(Error::Refused(findings)) = refused else {
                panic!("{name}: {refused:?}");
            };
            for field in case["fields"].as_array().expect("fields") {
                let field = field.as_str().expect("a name");
                assert!(findings.to_string().contains(field), "{name}: {field}: {findings}");
            }
        }
        assert!(cases.len() > 70);
    });
}

#[test]
fn stores_the_golden_trace_context() {
    static PLACED: Contract = Contract::new("shop.order.placed", 1, "");
    with_outbox("trace", |pool| async move {
        for case in golden("trace-context.json").as_array().expect("cases") {
            let event = |event_id| Append {
                contract: &PLACED,
                aggregate_id: "a",
                sequence: None,
                event_id,
                payload: "{}",
                schema_sha256: None,
                index: 0,
                occurred_at: None,
                correlation_id: None,
                causation_id: None,
                traceparent: case["given"][0].as_str(),
                tracestate: case["given"][1].as_str(),
                tenant_id: None,
            };

            let mut tx = pool.begin().await.expect("begun");
            tx.append(&event("single")).await.expect("appended");
            tx.append_many(&[event("batch")]).await.expect("appended");
            let stored = "SELECT traceparent, tracestate FROM countersign.outbox_event";
            let stored = sqlx::query_as::<_, (Option<String>, Option<String>)>(stored);
            let stored = stored.fetch_all(&mut *tx).await.expect("stored");
            let expected = serde_json::json!([case["stored"], case["stored"]]);
            assert_eq!(serde_json::json!(stored), expected, "{}", case["name"]);
        }
    });
}

#[derive(Serialize, Event)]
#[event("shop.order.placed")]
struct Order(Value);

#[derive(Serialize, Event)]
#[event("shop.customer.tagged")]
struct Tagged(Value);

#[test]
fn rejects_a_schema_violation_on_the_client() {
    with_outbox("schema", |pool| async move {
        let golden = golden("invalid.json");
        let cases = golden["refused_by_schema"].as_array().expect("cases");

        for case in cases {
            let name = &case["name"];
            let payload = case["append"]["payload"].as_str().expect("a payload");
            let payload: Value = serde_json::from_str(payload).expect("JSON");

            let mut tx = pool.begin().await.expect("begun");
            let outbox = Outbox::new();
            let refused = if case["append"]["contract"] == "shop.order.placed" {
                outbox.append(&mut tx, "a", 1, &Order(payload)).await
            } else {
                outbox.append(&mut tx, "a", 1, &Tagged(payload)).await
            };
            let refusal = refused.expect_err("refused").to_string();
            let text = |key: &str| case[key].as_str().expect("a text");
            // The message names the invalid field, but not its value.
            assert!(refusal.contains(text("field")), "{name}: {refusal}");
            assert!(!refusal.contains(text("value")), "{name}: {refusal}");
        }
        assert!(cases.len() >= 10);
    });
}
