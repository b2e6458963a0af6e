//! The consumer applies each event once and in its key's order, and commits an offset only
//! afterwards. An effect is the row that the test's handler inserts for an event.
//!
//! `fixture.order("a", 2)` sends the event `a-2`: the second of the aggregate `a`, which is also
//! its key. The topic has four partitions. `await_applied` takes the total number of effects, and
//! `await_caught_up` waits until the group's offsets reach the topic's end.

use crate::fixture::{ConsumerFixture, document, eventually, record_effect};
use sqlx::Executor as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Batches and single records give the same effects.
/// The offset follows them, and a graceful stop causes no redelivery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applies_once_in_order_before_committing_offsets() {
    let fixture = ConsumerFixture::new().await;
    for sequence in 1..=100 {
        for aggregate in ["a", "b", "c", "d", "e"] {
            fixture.order(aggregate, sequence);
        }
    }

    fixture.flush();

    // The first consumer takes one record at a time, and stops halfway through the 500 events.
    let mut single = fixture.configuration();
    single.window_records = 1; // the batch size
    let first = fixture.consume(single);
    eventually("half of the events are applied", async || {
        (fixture.count().await > 250).then_some(())
    })
    .await;

    first.stop().await;
    let applied_by_first = fixture.count().await;
    let transactions = sqlx::query_scalar("SELECT count(DISTINCT xmin::text) FROM effect");
    let transactions: i64 = transactions.fetch_one(&fixture.pool).await.unwrap();
    assert_eq!(transactions, applied_by_first, "one transaction for each record");

    // The second applies the rest in batches, and receives no event that the first one applied.
    let second = fixture.consume(fixture.configuration());
    fixture.await_applied(500).await;
    fixture.await_caught_up().await;
    let progress = second.status.progress();
    assert_eq!((progress.applied + applied_by_first.unsigned_abs(), progress.duplicates), (500, 0));
    assert!(second.status.stall_reasons().is_empty());

    second.stop().await;
    fixture.assert_order().await;
}

/// Duplicates have no effect, whether they come from the relay, a crash before the offset commit,
/// or a new group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicates_have_no_effect() {
    let fixture = ConsumerFixture::new().await;
    for sequence in [1, 2, 1, 2, 3] {
        fixture.order("a", sequence);
    }

    fixture.flush();
    let first = fixture.consume(fixture.configuration());
    fixture.await_applied(3).await;
    fixture.await_caught_up().await;
    first.stop().await;

    // A renamed group starts from the beginning, but the inbox is keyed by the consumer's name.
    let mut renamed = fixture.configuration();
    renamed.group = Some(format!("{}-renamed", fixture.topic));
    let second = fixture.consume(renamed);
    let all_are_duplicates = async || (second.status.progress().duplicates == 5).then_some(());
    eventually("five duplicates", all_are_duplicates).await;
    second.stop().await;
    assert_eq!(fixture.effects().await, ["a-1", "a-2", "a-3"]);
}

/// An operator can resend (requeue) an event for 30 days, and the topic then keeps that record for
/// its own retention period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inbox_rows_outlive_the_requeue_horizon_and_the_topic_retention() {
    let fixture = ConsumerFixture::new().await;
    // The topic has Kafka's default retention of 7 days, so rows are kept for 37 days.
    // One row is an hour younger than that, and the other an hour older.
    // They belong to the fixture's consumer, `notes`, and have the event ids `kept` and `expired`.
    let rows = "INSERT INTO countersign.inbox_consumption
                SELECT 'notes', 0, 'system', id, '', now() - interval '1 hour' * (37 * 24 + hours)
                  FROM (VALUES ('kept', -1), ('expired', 1)) AS ages (id, hours)";
    fixture.pool.execute(rows).await.unwrap();

    let consumer = fixture.consume(fixture.configuration());
    let left = eventually("inbox cleanup runs", async || {
        let left = sqlx::query_scalar("SELECT event_id FROM countersign.inbox_consumption");
        let left: Vec<String> = left.fetch_all(&fixture.pool).await.unwrap();
        (left.len() < 2).then_some(left)
    });
    assert_eq!(left.await, ["kept"]);

    consumer.stop().await;
}

/// A database outage stalls consumption, and no record is held because of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_for_an_unavailable_database() {
    let fixture = ConsumerFixture::new().await;
    let consumer = fixture.consume(fixture.configuration());
    fixture.order("a", 1);
    fixture.await_applied(1).await;

    // The database has the topic's name. It is closed, and later reopened, from another database.
    let name = &fixture.topic;
    let other_database = ConsumerFixture::new().await;
    let allow_connections = |allow| format!("ALTER DATABASE {name} ALLOW_CONNECTIONS {allow}");
    let disconnect =
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'");
    for statement in [allow_connections(false), disconnect] {
        other_database.pool.execute(sqlx::AssertSqlSafe(statement)).await.unwrap();
    }

    fixture.order("a", 2);
    fixture.flush();
    consumer.await_problem("consumption is stalled").await;
    let offsets = fixture.committed_and_end_offsets().await;
    assert!(
        offsets.values().any(|(committed, end)| committed < end),
        "the offset passed an unprocessed record: {offsets:?}"
    );

    let allow = sqlx::AssertSqlSafe(allow_connections(true));
    other_database.pool.execute(allow).await.unwrap();
    fixture.await_applied(2).await;
    assert!(fixture.holds().await.is_empty());

    eventually("the consumer is healthy", async || {
        consumer.status.stall_reasons().is_empty().then_some(())
    })
    .await;
    consumer.stop().await;
}

/// A slow handler blocks neither group membership nor other partitions.
/// Stopping rolls its work back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_handler_does_not_block_other_partitions() {
    let fixture = ConsumerFixture::new().await;
    let stuck = Arc::new(AtomicBool::new(true));
    let is_stuck = Arc::clone(&stuck);
    let consumer = fixture.consume_with(fixture.configuration(), move |tx, order| {
        let stuck = Arc::clone(&is_stuck);
        async move {
            while order.event.aggregate.id().as_str() == "slow" && stuck.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            record_effect(tx, order).await
        }
    });

    fixture.order("slow", 1);
    for aggregate in 0..40 {
        fixture.order(&format!("a{aggregate}"), 1);
    }

    fixture.flush();
    // The key `slow` blocks one of four partitions, and most other keys are in the rest.
    eventually("others", async || (fixture.count().await >= 20).then_some(())).await;
    consumer.stop().await;
    assert!(!fixture.effects().await.contains(&"slow-1".to_owned()));

    stuck.store(false, Ordering::Relaxed);
    let again = fixture.consume(fixture.configuration());
    fixture.await_applied(41).await;
    again.stop().await;
}

/// Events of contracts without a handler are skipped, and their offsets are committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skips_unsubscribed_contracts() {
    let fixture = ConsumerFixture::new().await;
    // Sequence 1 and payload version 2, under another contract's name.
    let other = document("a", 1, 2, "{}").replace("order.placed", "order.paid");
    fixture.send("a", other.as_bytes());
    fixture.order("a", 1);
    fixture.flush();
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(1).await;
    fixture.await_caught_up().await;
    consumer.stop().await;
    assert!(fixture.holds().await.is_empty());
}

/// While one handler is blocked, its partition receives more records than the consumer reads ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_handler_holds_its_offset_but_not_a_rebalance() {
    const EVENTS: u32 = 100;
    let fixture = ConsumerFixture::new().await;
    let (release, released) = tokio::sync::watch::channel(false);

    let handler_is_blocked = Arc::new(AtomicBool::new(false));
    // Starts a group member whose handler blocks on event 2 until it is released.
    let start_member = || {
        let (released, handler_is_blocked) = (released.clone(), Arc::clone(&handler_is_blocked));
        let mut configuration = fixture.configuration();
        // An eager rebalance revokes every partition, including the blocked one.
        configuration.eager = true;

        fixture.consume_with(configuration, move |tx, order| {
            let (mut released, handler_is_blocked) =
                (released.clone(), Arc::clone(&handler_is_blocked));
            async move {
                if order.event.order.sequence().value() == 2 {
                    handler_is_blocked.store(true, Ordering::Relaxed);
                    released.wait_for(|released| *released).await?;
                }
                record_effect(tx, order).await
            }
        })
    };
    let first = start_member();

    // Event 1 is applied and committed, and event 2 blocks its handler. Skipped records of another
    // contract fill the read-ahead buffer behind it.
    fixture.order("a", 1);
    fixture.await_applied(1).await;
    fixture.await_caught_up().await;
    // Sequence 0 and payload version 2, with an empty payload.
    let unsubscribed = document("a", 0, 2, "{}").replace("shop.order.placed", "shop.order.paid");
    for sequence in 2..=EVENTS {
        fixture.order("a", sequence);
        (0..100).for_each(|_| fixture.send("a", unsubscribed.as_bytes()));
    }

    fixture.flush();
    eventually("the handler is blocked", async || {
        handler_is_blocked.load(Ordering::Relaxed).then_some(())
    })
    .await;

    // The rebalance completes, while the offset and the effects stay at event 1.
    let second = start_member();
    second.await_partitions(2).await;
    first.await_partitions(2).await;
    let committed: i64 =
        fixture.committed_and_end_offsets().await.values().map(|(next, _)| next).sum();
    assert_eq!((committed, fixture.count().await), (1, 1));

    release.send(true).unwrap();
    fixture.await_applied(EVENTS.into()).await;
    fixture.await_caught_up().await;
    fixture.assert_order().await;
    assert!(fixture.holds().await.is_empty());

    first.stop().await;
    second.stop().await;
}
