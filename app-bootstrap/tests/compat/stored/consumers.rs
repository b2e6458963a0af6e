//! After an upgrade, a webhook subscription and a Rust consumer that delivers by key must continue
//! from their stored retries and committed offsets.
//!
//! `retried-1` and `exhausted-1` have failed once, which leaves them one more attempt.
//! `retried-2` waits behind the first. The webhook is `billing`, and the Rust consumer `revenue`.

use super::snapshot::{commits, committed, identity, restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{TestApp, eventually};
use crate::postgres::{append, column, execute, wait_for_sql_value};
use crate::service::{Receiver, SUBSCRIPTION, WEBHOOK_URL};
use countersign::{Contract, Event};
use countersign_consumer::{
    Configuration, Connection, Consumer, KafkaConsumer, Later, Policy, Received,
};
use domain_core::topic::OffsetStamp;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

/// Lists each stored record as `CONSUMER EVENT ATTEMPTS`, followed by `held` once its attempts are
/// used up, which sets `trouble`.
const STORED: &str = "
    SELECT string_agg(concat_ws(' ', consumer_id, event_id, attempts, CASE WHEN trouble IS NOT NULL THEN 'held' END), ', '
                      ORDER BY consumer_id, event_id) FROM countersign.inbox_hold";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 1] = ["subscriptions list"];

#[derive(Serialize, Deserialize)]
struct OrderPlaced {}

impl Event for OrderPlaced {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new("shop.order.placed", 1, r#"{"type": "object"}"#);
        &CONTRACT
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_retries_and_committed_offsets_resume() {
    scenario("consumers", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    execute(&app, "CREATE TABLE applied (number serial, event_id text)").await;
    app.edit("[kafka]", &format!("{SUBSCRIPTION}retry-schedule = [\"1h\"]\n\n[kafka]"));

    let fails = |id: &str| !id.starts_with("applied");
    let receiver = Receiver::answering(move |id| if fails(id) { 503 } else { 200 });
    app.edit(WEBHOOK_URL, &receiver.url);
    for id in ["applied-1", "retried-1", "retried-2", "exhausted-1"] {
        append(&app, id).await;
    }

    let relay = app.serve();
    let stored = ["billing", "revenue"]
        .map(|name| format!("{name} exhausted-1 1, {name} retried-1 1, {name} retried-2 0"));
    let settled = async {
        wait_for_sql_value(&app, STORED, &stored.join(", ")).await;
        wait_until_both_commit(&app, 4).await;
    };
    revenue_consumer(&app, fails).await.run(settled).await.unwrap();
    assert_eq!(relay.stop().await, Some(0));

    app.edit(&receiver.url, WEBHOOK_URL);
    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);

    // Each committed offset carries the ids of its cluster and topic, which must still be readable.
    let main_topic_suffix = "";
    let (commits, topic) = (commits(&app).await, identity(&app, main_topic_suffix).await);
    assert!(!commits.is_empty());
    for commit in commits {
        assert_eq!(OffsetStamp::parse(&commit.metadata).unwrap().identity, topic);
    }

    // Without the inbox rows, only the committed offsets prevent a second `applied-1`.
    execute(&app, "DELETE FROM countersign.inbox_consumption; DELETE FROM applied").await;
    // Makes the retries, which were scheduled an hour ahead, due.
    execute(&app, "UPDATE countersign.inbox_hold SET retry_at = retry_at - interval '2 hours'")
        .await;

    let fails = |id: &str| id.starts_with("exhausted");
    let receiver = Receiver::answering(move |id| if fails(id) { 503 } else { 200 });
    app.edit(WEBHOOK_URL, &receiver.url);
    for id in ["applied-2", "retried-3"] {
        append(&app, id).await;
    }

    let relay = app.serve();
    let settled = async {
        // The release's four records and the two new ones.
        wait_until_both_commit(&app, 6).await;
        // A consumer that had lost the first attempt would schedule another one instead.
        let held = "SELECT string_agg(concat_ws(' ', consumer_id, event_id, trouble IS NOT NULL), ', ' ORDER BY consumer_id) \
                    FROM countersign.inbox_hold";
        wait_for_sql_value(&app, held, "billing exhausted-1 t, revenue exhausted-1 t").await;
    };
    revenue_consumer(&app, fails).await.run(settled).await.unwrap();
    assert_eq!(relay.stop().await, Some(0));

    let expected = ["applied-2", "retried-1", "retried-2", "retried-3"];
    let applied = column(&app, "SELECT event_id FROM applied ORDER BY number").await;
    for mut ids in [applied, receiver.wait_for(&expected).await] {
        // Only the order within an aggregate is defined, and this stable sort keeps it.
        ids.sort_by_key(|id| id.starts_with("retried"));
        assert_eq!(ids, expected);
    }
}

/// Waits until each of the two consumers has committed this many records.
async fn wait_until_both_commit(app: &TestApp, records: i64) {
    eventually("both consumers commit every record", async || {
        (committed(app).await == 2 * records).then_some(())
    })
    .await;
}

/// A consumer that inserts each event's id into `applied`, or asks for a retry if `fails` says so.
async fn revenue_consumer(app: &TestApp, fails: fn(&str) -> bool) -> KafkaConsumer {
    let pool = sqlx::PgPool::connect(&app.url).await.unwrap();
    let mut policy = Policy::default();
    policy.retry_schedule = vec![Duration::from_hours(1)];

    let brokers: Vec<_> = app.brokers.split(',').collect();
    Consumer::new("revenue", &pool)
        .on(move |mut tx, order: Received<OrderPlaced>| async move {
            let id = order.event.event_id.to_string();
            if fails(&id) {
                return Err(Later("the ledger is unavailable".to_owned()).into());
            }
            let insert = sqlx::query("INSERT INTO applied (event_id) VALUES ($1)");
            insert.bind(id).execute(&mut *tx).await?;
            Ok(tx)
        })
        .by_key(policy)
        .subscribe(Configuration::new(Connection::plaintext(&brokers), &app.topic))
        .unwrap()
}
