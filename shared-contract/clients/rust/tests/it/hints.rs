//! The Rust client gives the same hints after common mistakes as the other client libraries.
//! `golden/hints.json` lists the mistakes, each as a *vector* with its expected hint.

use crate::database::{golden, with_outbox};
use countersign::{Contract, Event, Outbox};
use serde::Serialize;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Executor as _, PgPool, PgTransaction};
use std::error::Error as _;
use std::sync::LazyLock;

#[derive(Serialize)]
struct Shipped(Value);

impl Event for Shipped {
    fn contract() -> &'static Contract {
        static CONTRACT: LazyLock<Contract> = LazyLock::new(|| {
            Contract::new(
                "shop.order.shipped",
                1,
                golden("hints.json")["schema"].to_string().leak(),
            )
        });
        &CONTRACT
    }
}

/// Begins a transaction, and runs the vector's statements that set up its mistake.
async fn prepared(pool: &PgPool, vector: &Value) -> PgTransaction<'static> {
    let mut tx = pool.begin().await.expect("begun");
    for statement in vector["prepare"].as_array().expect("statements") {
        let statement = statement.as_str().expect("a statement").to_owned();
        tx.execute(AssertSqlSafe(statement)).await.expect("prepared");
    }
    tx
}

#[test]
fn explains_a_rejected_event() {
    with_outbox("hints_events", async |pool| {
        for vector in golden("hints.json")["events"].as_array().expect("events") {
            // Rust's types or the derive macro rule these mistakes out.
            if matches!(vector["in_rust"].as_str(), Some("at compile time" | "impossible")) {
                continue;
            }

            let payload = serde_json::from_str(vector["payload"].as_str().expect("text"));
            let event = Shipped(payload.expect("JSON"));
            let mut tx = prepared(&pool, vector).await;
            let error = Outbox::new().append(&mut tx, "a", 1, &event).await.expect_err("refused");
            tx.rollback().await.expect("rolled back");

            // A shared hint may have the form `CAUSE; REMEDY`. A Rust error already states the
            // cause, so its hint is only the remedy.
            // `only_printed` is a hint that the other libraries have only in the printed error.
            let hint = vector["hint"].as_str().or(vector["only_printed"].as_str());
            let first_line = hint.and_then(|hint| hint.lines().next());
            let remedy =
                first_line.map(|line| line.split_once("; ").map_or(line, |(_, remedy)| remedy));
            assert_eq!(error.hint(), remedy, "{error}");
            assert_eq!(error.source().map(ToString::to_string).as_deref(), remedy);
            assert!(format!("{error:?}").contains(remedy.unwrap_or_default()));
        }
    });
}

#[test]
fn explains_a_database_that_is_not_set_up() {
    with_outbox("hints_setup", async |pool| {
        let outbox = Outbox::new();
        let event = Shipped(serde_json::json!({}));
        for vector in golden("hints.json")["setup"].as_array().expect("vectors") {
            let hint = vector["append"].as_str().expect("a hint");

            let mut tx = prepared(&pool, vector).await;
            let error = outbox.append(&mut tx, "a", 1, &event).await.expect_err("failed");
            tx.rollback().await.expect("rolled back");
            assert!(matches!(error, countersign::Error::Database(_)), "{error:?}");
            assert!(error.to_string().ends_with(hint), "{error:?}");

            let mut tx = prepared(&pool, vector).await;
            let error = outbox.check_contracts(&mut *tx, &[Shipped::contract()]).await;
            tx.rollback().await.expect("rolled back");
            assert!(error.expect_err("failed").to_string().ends_with(hint));
        }
    });
}
