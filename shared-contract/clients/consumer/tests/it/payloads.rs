//! A typed handler gives the payloads of `golden/typed-payloads.json` the same verdicts as those of
//! the other languages.

use crate::fixture::ConsumerFixture;
use countersign_consumer::testing::TestInbox;
use countersign_consumer::{Consumer, Received};
use rust_decimal::Decimal;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use sqlx::PgPool;
use std::sync::mpsc;
use time::OffsetDateTime;

/// `serde_json` passes a JSON number to `Decimal` as an `f64`.
const UNSUPPORTED: (&str, &str) = ("decimal", "a number with 18 decimals");

#[derive(Deserialize)]
struct Case {
    model: String,
    name: String,
    payload: String,
    reads: Option<String>,
}

#[derive(Deserialize)]
struct Model<T> {
    value: T,
}

#[derive(Deserialize)]
struct Time(#[serde(with = "time::serde::rfc3339")] OffsetDateTime);

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum Payment {
    Charge { cents: i64 },
    Refund { cents: i64 },
}

#[tokio::test(flavor = "multi_thread")]
async fn a_typed_handler_reads_the_shared_payloads() {
    let fixture = ConsumerFixture::new().await;
    let cases = include_str!("../../../../golden/typed-payloads.json");
    let mut cases: Vec<Case> = serde_json::from_str(cases).unwrap();
    cases.retain(|case| (case.model.as_str(), case.name.as_str()) != UNSUPPORTED);

    let mut differences = Vec::new();
    for case in &cases {
        let read = read_as_text(&fixture.pool, case).await;
        let expected = match (case.model.as_str(), &case.reads) {
            ("double", Some(number)) => Some(number.parse::<f64>().unwrap().to_string()),
            (_, reads) => reads.clone(),
        };
        if read != expected {
            differences.push(format!("{}, {}: {read:?}", case.model, case.name));
        }
    }
    assert_eq!(differences, [""; 0]);
}

async fn read_as_text(pool: &PgPool, case: &Case) -> Option<String> {
    Some(match case.model.as_str() {
        "integer" => read::<i64>(pool, case).await?.to_string(),
        "double" => read::<f64>(pool, case).await?.to_string(),
        "decimal" => read::<Decimal>(pool, case).await?.to_string(),
        "any" => read::<serde_json::Value>(pool, case).await?.to_string(),
        "time" => {
            let Time(time) = read(pool, case).await?;
            let millis = time.unix_timestamp_nanos() / 1_000_000;
            format!("{millis} {}", time.offset().whole_minutes())
        }
        "union" => match read(pool, case).await? {
            Payment::Charge { cents } => format!("charge {cents}"),
            Payment::Refund { cents } => format!("refund {cents}"),
        },
        "optional" => read::<Option<String>>(pool, case).await?.unwrap_or_else(|| "none".into()),
        other => panic!("the test has no model `{other}`"),
    })
}

/// The value that a handler gets, or `None` if the event fails before it runs.
async fn read<T: DeserializeOwned + Send + 'static>(pool: &PgPool, case: &Case) -> Option<T> {
    let (sender, values) = mpsc::channel();
    let consumer = Consumer::with_pool("payloads", pool).handle_any(
        async move |_, received: Received<Model<T>>| {
            sender.send(received.payload.value).unwrap();
            Ok(())
        },
    );

    let payload = RawValue::from_string(case.payload.clone()).unwrap();
    let event = Received::builder_for("test.payload", 1, payload).build().unwrap();
    let delivery = TestInbox::new(consumer).unwrap().deliver(&event).await;

    let value = values.try_recv().ok();
    assert_eq!(delivery.is_ok(), value.is_some(), "{}: {delivery:?}", case.name);
    value
}
