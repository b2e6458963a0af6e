//! A handler may misuse its transaction, for example by committing it, ignoring a failed statement,
//! panicking or hanging. Each event must still be applied once, or be *held*: stored with its
//! cause for an operator. The test runs every `Misbehaviour` with owned and borrowed transactions,
//! in batches and by key. An *effect* is the row that the handler inserts for an event.

use crate::fixture::{ConsumerFixture, document, environment, eventually};
use crate::log;
use countersign_consumer::{Consumer, Policy, Received, Transaction};
use serde_json::Value;
use sqlx::{Executor as _, PgPool};
use std::collections::BTreeMap;
use std::time::Duration;
use testkit::misbehaviour::{Error, Misbehaviour};

/// The events of one batch. Each misbehaviour gets such a batch, in a partition and under a
/// contract (event type) of its own. The handler misbehaves for `x`; see [`misbehaves`].
const BATCH: [&str; 7] = ["a", "b", "c", "x", "d", "e", "f"];

#[derive(Debug, Clone, Copy)]
struct HandlerMode {
    /// Whether the handler borrows the transaction. One that owns it is allowed to commit it.
    borrows: bool,
    /// Whether each event has its own transaction, instead of sharing its batch's.
    by_key: bool,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_event_is_applied_once_or_held_with_its_cause() {
    log::capture();
    let (owned_batches, owned_by_key, borrowed_batches, borrowed_by_key) = tokio::join!(
        find_violations(HandlerMode { borrows: false, by_key: false }),
        find_violations(HandlerMode { borrows: false, by_key: true }),
        find_violations(HandlerMode { borrows: true, by_key: false }),
        find_violations(HandlerMode { borrows: true, by_key: true }),
    );
    let violations = [owned_batches, owned_by_key, borrowed_batches, borrowed_by_key].concat();
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert!(log::count("a handler commits its own transaction") > 0);
}

/// Runs every misbehaviour in one mode, and describes each event that ended wrongly.
async fn find_violations(mode: HandlerMode) -> Vec<String> {
    let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    let fixture =
        ConsumerFixture::with_partitions(brokers, Misbehaviour::ALL.len().try_into().unwrap())
            .await;
    // The constraint would prevent the duplicate effects that the test looks for.
    let allow_duplicates = "ALTER TABLE effect DROP CONSTRAINT effect_event_id_key";
    fixture.pool.execute(allow_duplicates).await.unwrap();

    send_batches(&fixture);
    consume_all(&fixture, mode).await;
    compare_with_expected(&fixture, mode).await
}

/// Sends each misbehaviour's batch. Every event has its own key, and sequence and version 1.
fn send_batches(fixture: &ConsumerFixture) {
    for (partition, misbehaviour) in (0..).zip(Misbehaviour::ALL) {
        for letter in BATCH {
            let (key, contract) =
                (key(misbehaviour, letter), format!("test.{}", misbehaviour.name()));
            let event = document(&key, 1, 1, "{}").replace("shop.order.placed", &contract);
            fixture.send_to(Some(partition), &key, event.as_bytes());
        }
    }
    fixture.flush();
}

/// Runs a consumer until every offset is committed and no retry is pending.
async fn consume_all(fixture: &ConsumerFixture, mode: HandlerMode) {
    let pool = PgPool::connect_lazy_with((*fixture.pool.connect_options()).clone());
    let mut consumer = if mode.borrows {
        Consumer::with_pool("notes", &fixture.pool)
            .handle_any(async move |tx, event| handle(tx, event, &pool).await)
    } else {
        Consumer::new("notes", &fixture.pool).on_any(move |mut tx, event| {
            let pool = pool.clone();
            async move { handle(&mut tx, event, &pool).await.map(|()| tx) }
        })
    };

    if mode.by_key {
        let mut policy = Policy::default();
        policy.retry_schedule = vec![Duration::from_millis(10)];
        consumer = consumer.by_key(policy);
    }

    let consumer = consumer.connections(4).handler_timeout(Duration::from_secs(3));
    let consumer = consumer.subscribe(fixture.configuration()).unwrap();
    let settled = async {
        fixture.await_caught_up().await;
        // A stored record has no `trouble` until its retries have run out.
        let retrying = "SELECT FROM countersign.inbox_hold WHERE trouble IS NULL";
        eventually("no retry is pending", async || {
            let retrying = fixture.pool.fetch_optional(retrying).await.unwrap();
            retrying.is_none().then_some(())
        })
        .await;
    };
    consumer.run(settled).await.unwrap();
}

/// Describes each event whose number of effects or whose hold differs from the expected ones.
async fn compare_with_expected(fixture: &ConsumerFixture, mode: HandlerMode) -> Vec<String> {
    let effects = fixture.effects().await;
    let holds = fixture.holds().await.into_iter();
    let holds: BTreeMap<_, _> =
        holds.map(|hold| (hold.record.to_string(), hold.failure.reason)).collect();

    let mut violations = Vec::new();
    for (partition, misbehaviour) in Misbehaviour::ALL.into_iter().enumerate() {
        for (offset, letter) in BATCH.into_iter().enumerate() {
            let id = format!("{}-1", key(misbehaviour, letter));
            let applied = effects.iter().filter(|effect| **effect == id).count();
            // A held record is identified as `CONSUMER:TOPIC:PARTITION:OFFSET`.
            let held = holds.get(&format!("notes:{}:{partition}:{offset}", fixture.topic));
            let expected =
                misbehaves(misbehaviour, letter).then(|| expected_hold_reason(misbehaviour, mode));
            let is_right = match (held, expected.flatten()) {
                (None, None) => applied == 1,
                (None, Some(_)) => false,
                (Some(held), Some(cause)) => applied <= 1 && held.contains(cause),
                // An innocent event may be held only if it shares its transaction with a handler
                // that sent ROLLBACK, because nothing shows which handler of the batch did.
                (Some(held), None) => {
                    let is_suspect = misbehaviour == Misbehaviour::SendsRollback && !mode.by_key;
                    applied <= 1 && is_suspect && held.contains("may have committed")
                }
            };
            if !is_right {
                violations.push(format!("{mode:?} {id}: {applied} effects, held: {held:?}"));
            }
        }
    }
    violations
}

fn key(misbehaviour: Misbehaviour, letter: &str) -> String {
    format!("{}-{letter}", misbehaviour.name())
}

/// Whether the handler misbehaves for this event of its batch. `CommitsBlindly` applies to every
/// event, because it does the most damage that way.
fn misbehaves(misbehaviour: Misbehaviour, letter: &str) -> bool {
    letter == "x" || misbehaviour == Misbehaviour::CommitsBlindly
}

/// Text that the hold's reason must contain, or `None` if the event must be applied.
fn expected_hold_reason(misbehaviour: Misbehaviour, mode: HandlerMode) -> Option<&'static str> {
    match misbehaviour {
        Misbehaviour::Nothing | Misbehaviour::UsesSavepoint | Misbehaviour::BlocksThread => None,
        Misbehaviour::SwallowsError => Some("ignored a failed statement"),
        Misbehaviour::Panics => Some("panicked"),
        Misbehaviour::Hangs => Some("timed out after 3s"),
        _ if misbehaviour.commits() && !mode.borrows => None,
        _ => Some("may have committed"),
    }
}

/// Inserts the event's effect, with the misbehaviour that the event's id names.
async fn handle(
    tx: &mut Transaction,
    received: Received<Value>,
    pool: &PgPool,
) -> Result<(), Error> {
    let id = received.event.event_id.as_str();
    let misbehaviour = Misbehaviour::named_in(id).unwrap();
    // The id is `MISBEHAVIOUR-LETTER-1`.
    let letter = id.split('-').nth(1).unwrap();
    let misbehaviour =
        if misbehaves(misbehaviour, letter) { misbehaviour } else { Misbehaviour::Nothing };
    let effect = format!("INSERT INTO effect (event_id) VALUES ('{id}')");
    misbehaviour.perform(tx, pool, effect).await
}
