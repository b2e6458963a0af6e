//! A stopping consumer commits each finished handler call with its offset, and leaves the rest of
//! its backlog. It waits up to `drain_timeout` for a running call.
//!
//! `fixture.order("a", 1)` sends an event with the key `a`, and `fixture.count()` is the number of
//! committed rows in the table `effect`. `consumer.run` stops when its argument completes.

use crate::fixture::{ConsumerFixture, OrderPlaced, record_effect};
use countersign_consumer::{Consumer, Received};
use sqlx::Executor as _;
use std::time::Duration;
use tokio::sync::watch;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_finished_call_commits_with_its_offset() {
    let fixture = ConsumerFixture::new().await;
    (1..=400).for_each(|sequence| fixture.order("a", sequence));
    fixture.flush();

    let (calls, mut finished) = watch::channel(0);
    let consumer = Consumer::with_pool("notes", &fixture.pool)
        .handle(async move |tx, _: Received<OrderPlaced>| {
            tx.execute("INSERT INTO effect DEFAULT VALUES; SELECT pg_sleep(0.1)").await?;
            calls.send_modify(|calls| *calls += 1);
            Ok(())
        })
        .subscribe(fixture.configuration())
        .unwrap();

    let third_call = async { drop(finished.wait_for(|calls| *calls >= 3).await) };
    consumer.run(third_call).await.unwrap();

    // Each finished call has its row and its offset, and the backlog of 400 was not worked off.
    let calls = *finished.borrow();
    let offsets: i64 =
        fixture.committed_and_end_offsets().await.values().map(|(next, _)| next).sum();
    assert_eq!((fixture.count().await, offsets), (calls, calls));
    assert!(calls < 400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_longer_drain_timeout_lets_a_slow_call_commit() {
    let fixture = ConsumerFixture::new().await;
    fixture.order("a", 1);
    fixture.flush();

    let (start, mut started) = watch::channel(());
    let consumer = Consumer::with_pool("notes", &fixture.pool)
        .handle(async move |tx, _: Received<OrderPlaced>| {
            start.send_replace(());
            // Longer than the default drain timeout of 5 seconds.
            tx.execute("INSERT INTO effect DEFAULT VALUES; SELECT pg_sleep(6)").await?;
            Ok(())
        })
        .drain_timeout(Duration::from_mins(1))
        .subscribe(fixture.configuration())
        .unwrap();
    consumer.run(async { drop(started.changed().await) }).await.unwrap();
    assert_eq!(fixture.count().await, 1);
}

#[tokio::test]
async fn rejects_time_limits_outside_their_ranges() {
    let fixture = ConsumerFixture::new().await;
    let consumer = Consumer::with_pool("notes", &fixture.pool).on(record_effect);
    let consumer = consumer.handler_timeout(Duration::ZERO).drain_timeout(Duration::from_secs(91));
    assert_eq!(
        consumer.subscribe(fixture.configuration()).err().unwrap().0,
        [
            "handler_timeout is 0ns; set it between 100ms and 86400s",
            "drain_timeout is 91s; set it between 0ns and 90s"
        ]
    );
}

/// A pause makes the consumer drain, which means waiting for the running call. Only the stop future
/// releases that call, so it commits only if the future is polled meanwhile. This matters because
/// the consumer's own watchers are part of that future, and can hold a lock that the drain needs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stop_future_keeps_running_during_a_drain_that_it_did_not_cause() {
    let fixture = ConsumerFixture::new().await;
    fixture.order("a", 1);
    fixture.flush();

    let (start, mut started) = watch::channel(());
    let (release, released) = watch::channel(());
    let consumer = Consumer::with_pool("notes", &fixture.pool)
        .handle(async move |tx, _: Received<OrderPlaced>| {
            start.send_replace(());
            released.clone().changed().await?;
            tx.execute("INSERT INTO effect DEFAULT VALUES").await?;
            Ok(())
        })
        .drain_timeout(Duration::from_secs(25))
        .subscribe(fixture.configuration())
        .unwrap();

    let stop = async {
        started.changed().await.unwrap();
        let pause = "SELECT countersign.set_subscription_pause('notes', true)";
        fixture.pool.execute(pause).await.unwrap();

        // The consumer checks for a pause every two seconds, and then drains.
        testkit::wait::pass(Duration::from_secs(6)).await;
        release.send_replace(());
    };
    consumer.run(stop).await.unwrap();

    assert_eq!(fixture.count().await, 1);
}
