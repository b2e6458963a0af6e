//! Effects, duplicates and offsets.

use crate::scene::{Scene, document, eventually, note};
use sqlx::Executor as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Windows and single records leave the same effects; the offset follows, and a stop leaves nothing to repeat.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn effects_come_once_in_order_and_before_their_offset() {
    let scene = Scene::new().await;
    for sequence in 1..=100 {
        for aggregate in ["a", "b", "c", "d", "e"] {
            scene.order(aggregate, sequence);
        }
    }
    scene.flush();
    let mut single = scene.configuration();
    single.window_records = 1;
    let first = scene.consume(single);
    eventually("half of it", async || {
        (scene.count().await > 250).then_some(())
    })
    .await;
    first.stop().await;
    let before = scene.count().await;
    let transactions = sqlx::query_scalar("SELECT count(DISTINCT xmin::text) FROM effect");
    let transactions: i64 = transactions.fetch_one(&scene.pool).await.unwrap();
    assert_eq!(transactions, before, "one transaction for each record");

    let second = scene.consume(scene.configuration());
    scene.applied(500).await;
    scene.caught_up().await;
    let progress = second.standing.progress();
    assert_eq!(
        (
            progress.applied + before.unsigned_abs(),
            progress.duplicates
        ),
        (500, 0)
    );
    assert!(second.standing.reasons().is_empty());
    second.stop().await;
    scene.assert_order().await;
}

/// What came with a crash between commit and offset, from the relay, or for another group: it is known.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repetition_has_no_effect() {
    let scene = Scene::new().await;
    for sequence in [1, 2, 1, 2, 3] {
        scene.order("a", sequence);
    }
    scene.flush();
    let first = scene.consume(scene.configuration());
    scene.applied(3).await;
    scene.caught_up().await;
    first.stop().await;
    // A group that was renamed begins anew; the consumer's name is what counts.
    let mut renamed = scene.configuration();
    renamed.group = Some(format!("{}-renamed", scene.topic));
    let second = scene.consume(renamed);
    let known = async || (second.standing.progress().duplicates == 5).then_some(());
    eventually("five duplicates", known).await;
    second.stop().await;
    assert_eq!(scene.effects().await, ["a-1", "a-2", "a-3"]);
}

/// A requeue can resend an event for 30 days, and the topic then keeps that record for its own retention period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inbox_rows_outlive_the_requeue_horizon_and_the_topic_retention() {
    let scene = Scene::new().await;
    // The topic has Kafka's default retention of 7 days.
    let rows = "INSERT INTO countersign.inbox_consumption
                SELECT 'notes', 0, 'system', id, '', now() - interval '1 hour' * (37 * 24 + hours)
                  FROM (VALUES ('kept', -1), ('expired', 1)) AS ages (id, hours)";
    scene.pool.execute(rows).await.unwrap();
    let consumer = scene.consume(scene.configuration());
    let left = eventually("inbox cleanup runs", async || {
        let left = sqlx::query_scalar("SELECT event_id FROM countersign.inbox_consumption");
        let left: Vec<String> = left.fetch_all(&scene.pool).await.unwrap();
        (left.len() < 2).then_some(left)
    });
    assert_eq!(left.await, ["kept"]);
    consumer.stop().await;
}

/// A database that is away makes everything wait, and is nobody's failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_away_is_waited_for() {
    let scene = Scene::new().await;
    let consumer = scene.consume(scene.configuration());
    scene.order("a", 1);
    scene.applied(1).await;
    let name = &scene.topic;
    let outside = Scene::new().await;
    let refuse = |allow| format!("ALTER DATABASE {name} ALLOW_CONNECTIONS {allow}");
    let end =
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'");
    for statement in [refuse(false), end] {
        outside
            .pool
            .execute(sqlx::AssertSqlSafe(statement))
            .await
            .unwrap();
    }
    scene.order("a", 2);
    scene.flush();
    consumer.says("stands still").await;
    let offsets = scene.lag().await;
    assert!(
        offsets.values().any(|(committed, end)| committed < end),
        "the offset passed an unprocessed record: {offsets:?}"
    );
    let allow = sqlx::AssertSqlSafe(refuse(true));
    outside.pool.execute(allow).await.unwrap();
    scene.applied(2).await;
    assert!(scene.holds().await.is_empty());
    eventually("it is well", async || {
        consumer.standing.reasons().is_empty().then_some(())
    })
    .await;
    consumer.stop().await;
}

/// A handler that takes long holds up neither the membership nor another partition; stopped, it leaves nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_handler_holds_up_no_other() {
    let scene = Scene::new().await;
    let stuck = Arc::new(AtomicBool::new(true));
    let is_stuck = Arc::clone(&stuck);
    let consumer = scene.consume_with(scene.configuration(), move |tx, order| {
        let stuck = Arc::clone(&is_stuck);
        async move {
            while order.event.aggregate.id().as_str() == "slow" && stuck.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            note(tx, order).await
        }
    });
    scene.order("slow", 1);
    for aggregate in 0..40 {
        scene.order(&format!("a{aggregate}"), 1);
    }
    scene.flush();
    // The key `slow` has a partition of its own among four; most others do not share it.
    eventually("others", async || (scene.count().await >= 20).then_some(())).await;
    consumer.stop().await;
    assert!(!scene.effects().await.contains(&"slow-1".to_owned()));
    stuck.store(false, Ordering::Relaxed);
    let again = scene.consume(scene.configuration());
    scene.applied(41).await;
    again.stop().await;
}

/// Contracts without a handler are passed over, and the offset with them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_nobody_subscribed_to_is_passed_over() {
    let scene = Scene::new().await;
    let other = document("a", 1, 2, "{}").replace("order.placed", "order.paid");
    scene.send("a", other.as_bytes());
    scene.order("a", 1);
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.applied(1).await;
    scene.caught_up().await;
    consumer.stop().await;
    assert!(scene.holds().await.is_empty());
}

/// While one handler is blocked, its partition receives more records than the consumer reads ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_handler_holds_its_offset_but_not_a_rebalance() {
    const EVENTS: u32 = 100;
    let scene = Scene::new().await;
    let (release, released) = tokio::sync::watch::channel(false);
    let entered = Arc::new(AtomicBool::new(false));
    let member = || {
        let (released, entered) = (released.clone(), Arc::clone(&entered));
        let mut configuration = scene.configuration();
        // An eager rebalance revokes every partition, including the blocked one.
        configuration.eager = true;
        scene.consume_with(configuration, move |tx, order| {
            let (mut released, entered) = (released.clone(), Arc::clone(&entered));
            async move {
                if order.event.order.sequence().value() == 2 {
                    entered.store(true, Ordering::Relaxed);
                    released.wait_for(|released| *released).await?;
                }
                note(tx, order).await
            }
        })
    };
    let first = member();
    scene.order("a", 1);
    scene.applied(1).await;
    scene.caught_up().await;
    let unsubscribed = document("a", 0, 2, "{}").replace("shop.order.placed", "shop.order.paid");
    for sequence in 2..=EVENTS {
        scene.order("a", sequence);
        (0..100).for_each(|_| scene.send("a", unsubscribed.as_bytes()));
    }
    scene.flush();
    eventually("the handler is blocked", async || {
        entered.load(Ordering::Relaxed).then_some(())
    })
    .await;

    let second = member();
    second.owns(2).await;
    first.owns(2).await;
    let committed: i64 = scene.lag().await.values().map(|(next, _)| next).sum();
    assert_eq!((committed, scene.count().await), (1, 1));

    release.send(true).unwrap();
    scene.applied(EVENTS.into()).await;
    scene.caught_up().await;
    scene.assert_order().await;
    assert!(scene.holds().await.is_empty());
    first.stop().await;
    second.stop().await;
}
