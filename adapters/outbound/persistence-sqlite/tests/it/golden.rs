//! Checks appends against the *golden vectors* in `shared-contract/golden`, for which every client
//! library must produce the same bytes. A vector has the arguments of an `append`, and either the
//! expected envelope (the stored JSON document), hash and key, or the invalid `fields`.

use crate::database;
use application_core::relay::ports::PublishedContract;
use countersign::{Append, Error, Writer as _};
use serde_json::Value;
use sqlx::SqlitePool;
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

fn golden(name: &str) -> Value {
    let file = format!("{}/../../../shared-contract/golden/{name}", env!("CARGO_MANIFEST_DIR"));
    serde_json::from_slice(&std::fs::read(file).expect("the file")).expect("JSON")
}

/// The contracts (event types) that the vectors use.
pub(crate) fn contracts() -> Vec<PublishedContract> {
    let valid = golden("valid.json");
    let contracts = valid["contracts"].as_array().expect("contracts").iter().map(|one| {
        let text = |name: &str| one[name].as_str().expect("a text").to_owned();
        PublishedContract {
            name: text("contract"),
            version: u32::try_from(one["version"].as_i64().expect("a number")).expect("small"),
            destination: text("destination"),
            aggregate: text("aggregate"),
            ordered: text("ordering") == "aggregate",
            requeue_horizon: Duration::from_secs(3600),
            sensitivity: text("sensitivity"),
            schema: text("schema"),
        }
    });
    contracts.collect()
}

/// Appends a vector's event, returns its stored envelope, hash and key, and rolls back.
async fn append(pool: &SqlitePool, given: &Value) -> Result<(String, String, String), Error> {
    let text = |name: &str| given[name].as_str();
    let number =
        |name: &str| given[name].as_i64().map(|number| i32::try_from(number).expect("32 bits"));
    let occurred_at =
        text("occurred_at").map(|at| OffsetDateTime::parse(at, &Rfc3339).expect("an instant"));

    let contract = text("contract").expect("a contract");
    let event = Append {
        aggregate_id: text("aggregate_id").expect("an aggregate"),
        sequence: given["sequence"].as_i64(),
        event_id: text("event_id").expect("an event"),
        schema_sha256: text("schema_sha256"),
        index: number("event_index").unwrap_or(0),
        occurred_at: occurred_at.map(SystemTime::from),
        correlation_id: text("correlation_id"),
        causation_id: text("causation_id"),
        traceparent: text("traceparent"),
        tracestate: text("tracestate"),
        tenant_id: text("tenant_id"),
        ..database::append(
            contract,
            number("version").unwrap_or(1),
            text("payload").expect("a payload"),
        )
    };

    let mut tx = pool.begin().await.expect("begun");
    tx.append(&event).await?;
    let stored = "SELECT CAST(envelope_bytes AS TEXT), lower(hex(envelope_sha256)), partition_key_text FROM outbox_event";
    Ok(sqlx::query_as(stored).fetch_one(&mut *tx).await.expect("one event"))
}

#[test]
fn valid_vectors_produce_the_golden_bytes() {
    database::run(&contracts(), async |database| {
        let golden = golden("valid.json");
        let vectors = golden["vectors"].as_array().expect("vectors");
        for vector in vectors {
            let name = &vector["name"];
            let stored = append(&database.business, &vector["append"]).await;
            let (envelope, hash, key) = stored.unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!(envelope, vector["envelope"], "{name}");
            assert_eq!(hash, vector["envelope_sha256"], "{name}");
            assert_eq!(key, vector["key"], "{name}");
        }
        assert!(vectors.len() > 20);
    });
}

#[test]
fn invalid_vectors_name_the_invalid_argument() {
    database::run(&contracts(), async |database| {
        let golden = golden("invalid.json");
        let cases = golden["refused"].as_array().expect("cases");

        for case in cases {
            let name = &case["name"];
            let refused = append(&database.business, &case["append"]).await;
            let Err(Error::Refused(findings)) = refused else {
                panic!("{name}: {refused:?}");
            };

            // Each finding starts with the name of the invalid field.
            let mut fields: Vec<_> =
                findings.0.iter().filter_map(|finding| finding.split(':').next()).collect();
            let mut expected: Vec<_> = case["fields"]
                .as_array()
                .expect("fields")
                .iter()
                .filter_map(Value::as_str)
                .collect();
            fields.sort_unstable();
            expected.sort_unstable();
            assert_eq!(fields, expected, "{name}");
        }
        assert!(cases.len() > 70);
    });
}

/// A case's `given` and `stored` are each a pair of a `traceparent` and a `tracestate`.
#[test]
fn stores_the_golden_trace_context() {
    database::run(&contracts(), async |database| {
        for case in golden("trace-context.json").as_array().expect("cases") {
            let event = Append {
                traceparent: case["given"][0].as_str(),
                tracestate: case["given"][1].as_str(),
                ..database::append("shop.order.placed", 1, "{}")
            };

            let mut tx = database.business.begin().await.expect("begun");
            tx.append(&event).await.expect("appended");
            let stored = "SELECT traceparent, tracestate FROM outbox_event";
            let stored = sqlx::query_as::<_, (Option<String>, Option<String>)>(stored);
            let stored = stored.fetch_one(&mut *tx).await.expect("stored");
            tx.rollback().await.expect("rolled back");
            assert_eq!(serde_json::json!(stored), case["stored"], "{}", case["name"]);
        }
    });
}
