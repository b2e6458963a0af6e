//! A consumer that stops with a backlog.

use crate::scene::{OrderPlaced, Scene, note};
use countersign_consumer::{Consumer, Received};
use sqlx::Executor as _;
use std::time::Duration;
use tokio::sync::watch;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_finished_call_commits_with_its_offset() {
    let scene = Scene::new().await;
    (1..=400).for_each(|sequence| scene.order("a", sequence));
    scene.flush();
    let (calls, mut finished) = watch::channel(0);
    let consumer = Consumer::with_pool("notes", &scene.pool)
        .handle(async move |tx, _: Received<OrderPlaced>| {
            tx.execute("INSERT INTO effect DEFAULT VALUES; SELECT pg_sleep(0.1)")
                .await?;
            calls.send_modify(|calls| *calls += 1);
            Ok(())
        })
        .subscribe(scene.configuration())
        .unwrap();
    let third_call = async { drop(finished.wait_for(|calls| *calls >= 3).await) };
    consumer.run(third_call).await.unwrap();

    let calls = *finished.borrow();
    let offsets: i64 = scene.lag().await.values().map(|(next, _)| next).sum();
    assert_eq!((scene.count().await, offsets), (calls, calls));
    assert!(calls < 400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_longer_drain_timeout_lets_a_slow_call_commit() {
    let scene = Scene::new().await;
    scene.order("a", 1);
    scene.flush();
    let (start, mut started) = watch::channel(());
    let consumer = Consumer::with_pool("notes", &scene.pool)
        .handle(async move |tx, _: Received<OrderPlaced>| {
            start.send_replace(());
            tx.execute("INSERT INTO effect DEFAULT VALUES; SELECT pg_sleep(6)")
                .await?;
            Ok(())
        })
        .drain_timeout(Duration::from_mins(1))
        .subscribe(scene.configuration())
        .unwrap();
    consumer
        .run(async { drop(started.changed().await) })
        .await
        .unwrap();
    assert_eq!(scene.count().await, 1);
}

#[tokio::test]
async fn rejects_time_limits_outside_their_ranges() {
    let scene = Scene::new().await;
    let consumer = Consumer::with_pool("notes", &scene.pool).on(note);
    let consumer = consumer
        .handler_timeout(Duration::ZERO)
        .drain_timeout(Duration::from_secs(91));
    assert_eq!(
        consumer.subscribe(scene.configuration()).err().unwrap().0,
        [
            "handler_timeout is 0ns; set it between 100ms and 86400s",
            "drain_timeout is 91s; set it between 0ns and 90s"
        ]
    );
}
