//! A group member whose polling thread hangs reports that and gives up its partitions. A member
//! that only waits, for a handler, an operator or a server, does neither.
//!
//! The topic has four partitions. To *drain* is to finish the work in flight before a stop or a
//! rebalance. `fixture.order("a", 1)` sends the event `a-1`, and the handler `record_effect`
//! inserts a row for it. `notes` is the consumer's name, and `pass` lets real time pass.

use crate::fixture::{ConsumerFixture, eventually, record_effect};
use application_core::inbox::consume::{Observation, Observer};
use countersign_consumer::{Consumer, ConsumerError};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use testkit::kafka::gateway::Gateway;
use testkit::wait::{LIMIT, pass, within};

/// Longer than the silence after which the polling thread counts as hung, which is the default
/// drain timeout plus a minute.
const BEYOND_HANG_LIMIT: Duration = Duration::from_secs(80);

/// Once it is armed, it blocks the polling thread in the next rebalance until the test ends.
struct HangingObserver {
    is_armed: AtomicBool,
    /// Nothing is ever sent on it. The wait ends when the test drops the sender.
    release: Mutex<Receiver<()>>,
}

impl Observer for HangingObserver {
    fn observe(&self, _: Observation<'_>) {}

    fn rebalanced(&self) {
        if self.is_armed.load(Ordering::Acquire) {
            self.release.lock().unwrap().recv().unwrap_err();
        }
    }
}

/// Sends 20 events, one for each of 20 keys.
fn send_orders(fixture: &ConsumerFixture, sequence: u32) {
    for aggregate in 0..20 {
        fixture.order(&format!("a{aggregate}"), sequence);
    }
    fixture.flush();
}

/// The second member's arrival causes the rebalance in which the first one hangs with half of the
/// partitions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_polling_thread_fails_the_consumer_and_frees_its_partitions() {
    let fixture = ConsumerFixture::new().await;
    let (_release, release) = channel();
    let observer =
        Arc::new(HangingObserver { is_armed: false.into(), release: Mutex::new(release) });
    let hanging = Consumer::new("notes", &fixture.pool)
        .on(record_effect)
        .subscribe(fixture.configuration())
        .unwrap()
        .observed_by(observer.clone());
    let status = hanging.status();
    let running = tokio::spawn(async move { hanging.run(std::future::pending()).await });
    send_orders(&fixture, 1);
    fixture.await_applied(20).await;

    // The first member hangs, and then stops with an error and without partitions.
    observer.is_armed.store(true, Ordering::Release);
    let healthy = fixture.consume(fixture.configuration());

    // Longer than `max.poll.interval.ms`.
    let ended = tokio::time::timeout(2 * LIMIT, running).await;
    let error = ended.expect("the consumer stops").unwrap().unwrap_err();
    assert!(
        matches!(&error, ConsumerError::Client(reason) if reason.contains("polling thread")),
        "{error}"
    );
    assert!(status.partitions().is_empty());

    // The second member takes over, and applies all further events.
    send_orders(&fixture, 2);
    within(2 * LIMIT, "the other member owns every partition", async || {
        (healthy.status.partitions().len() == 4).then_some(())
    })
    .await;
    fixture.await_applied(40).await;
    fixture.assert_order().await;
    assert_eq!(status.progress().applied, 20);
    healthy.stop().await;
}

/// The stop blocks the polling thread for longer than it may otherwise be silent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_drain_is_no_hang() {
    let fixture = ConsumerFixture::new().await;
    let has_started = Arc::new(AtomicBool::new(false));
    let started = Arc::clone(&has_started);
    let consumer = Consumer::new("notes", &fixture.pool)
        .on(move |tx, order| {
            started.store(true, Ordering::Release);
            async move {
                pass(BEYOND_HANG_LIMIT).await;
                record_effect(tx, order).await
            }
        })
        .handler_timeout(Duration::from_secs(90))
        .drain_timeout(Duration::from_secs(90))
        .subscribe(fixture.configuration())
        .unwrap();
    fixture.order("a", 1);
    fixture.flush();

    let stop = eventually("the handler starts", async || {
        has_started.load(Ordering::Acquire).then_some(())
    });
    consumer.run(stop).await.unwrap();

    assert_eq!(fixture.effects().await, ["a-1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_is_no_hang() {
    let fixture = ConsumerFixture::new().await;
    // Pause the consumer as an operator would. It keeps its partitions, and applies nothing.
    let pause = "INSERT INTO countersign.inbox_pause (consumer_id) VALUES ('notes')";
    sqlx::query(pause).execute(&fixture.pool).await.unwrap();
    send_orders(&fixture, 1);
    let consumer = fixture.consume(fixture.configuration());
    consumer.await_partitions(4).await;

    pass(BEYOND_HANG_LIMIT).await;

    assert_eq!((consumer.status.partitions().len(), fixture.count().await), (4, 0));
    consumer.stop().await;
}

/// The broker is silent from the first commit on, while a second member's arrival starts a
/// rebalance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_broker_is_no_hang() {
    /// The API key of OffsetCommit.
    const OFFSET_COMMIT: i16 = 8;
    let fixture = ConsumerFixture::new().await;
    let gateway = Gateway::to(&fixture.brokers).await;
    let mut configuration = fixture.configuration();
    configuration.connection.brokers = vec![gateway.address.to_string()];
    let consumer = fixture.consume_with(configuration, async |tx, order| {
        pass(Duration::from_millis(200)).await;
        record_effect(tx, order).await
    });
    consumer.await_partitions(4).await;

    // The gateway is a proxy for the broker. It now swallows responses.
    let mut is_silent = false;
    gateway.edit(move |key, response| {
        is_silent |= key == OFFSET_COMMIT;
        if is_silent {
            response.clear();
        }
    });
    send_orders(&fixture, 1);
    let other = fixture.consume(fixture.configuration());
    pass(BEYOND_HANG_LIMIT).await;
    other.stop().await;

    // With the responses restored, the first member must still be running.
    gateway.edit(|_, _| {});
    send_orders(&fixture, 2);
    fixture.await_applied(40).await;
    consumer.stop().await;
}
