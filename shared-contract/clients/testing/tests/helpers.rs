//! The helpers for users' tests reject invalid payloads as the real outbox does, and give each test
//! an empty outbox. `examples/orders` shows their ordinary use.

use countersign::{Event, Outbox};
use countersign_testing::{RecordingWriter, appended, assert_matches_contract, prepare_database};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::UNIX_EPOCH;
use testkit::postgres;

#[derive(Debug, PartialEq, Serialize, Deserialize, Event)]
#[event("shop.order.paid")]
struct Paid(Value);

fn paid(total: &str) -> Paid {
    Paid(json!({ "total": total }))
}

#[test]
#[should_panic(expected = "Paid does not match shop.order.paid.v1.schema.json")]
fn the_assertion_finds_a_renamed_field() {
    assert_matches_contract(&Paid(json!({"amount": "1"})));
}

#[tokio::test]
async fn the_writer_replaces_by_tenant_and_key_and_aborts_on_a_rejection() {
    let (mut writer, outbox) = (RecordingWriter::default(), Outbox::new());
    // All three events have the key `k`, so the third replaces the first, of the same tenant.
    for (tenant, total) in [("a", "1"), ("b", "2"), ("a", "3")] {
        let outbox = outbox.tenant_id(tenant);
        outbox.schedule_by_key(&mut writer, "k", UNIX_EPOCH, "o", &paid(total)).await.unwrap();
    }
    assert!(!outbox.cancel_by_key(&mut writer, "k").await.unwrap());
    outbox.schedule_by_key(&mut writer, "k", UNIX_EPOCH, "o", &paid("0")).await.unwrap();
    assert!(outbox.tenant_id("system").cancel_by_key(&mut writer, "k").await.unwrap());
    assert_eq!(writer.payloads::<Paid>(), [paid("2"), paid("3")]);

    // The invalid event aborts the writer, so the valid one after it fails too.
    for total in ["not a number", "4"] {
        assert!(outbox.append(&mut writer, "o", None, &paid(total)).await.is_err());
    }
    assert!(writer.events().is_empty());
}

#[tokio::test]
async fn preparing_names_a_subdirectory_and_deletes_earlier_events() {
    let name = testkit::unique_name("helpers");
    postgres::create_migrated(&name).await;
    let pool = sqlx::PgPool::connect(&postgres::url(&postgres::server(), &name)).await.unwrap();
    let error = prepare_database(&pool, "../messaging").await.unwrap_err();
    assert!(error.to_string().ends_with("../messaging/contracts"), "{error}");

    for total in ["1", "2"] {
        prepare_database(&pool, "../messaging/contracts").await.unwrap();
        let mut tx = pool.begin().await.unwrap();
        Outbox::new().append(&mut tx, "o", 1, &paid(total)).await.unwrap();
        tx.commit().await.unwrap();
        assert_eq!(appended::<Paid>(&pool).await.unwrap(), [paid(total)]);
    }
}
