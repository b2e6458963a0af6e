//! A `Worker` pulls requests from a JetStream consumer, and publishes its handler's results. It
//! retries a request whose handler fails or panics, and discards a malformed one. It keeps pulling
//! while it is busy, because that shows the requester that it is alive.
//!
//! `prepare(nats, replicas, limit)` creates stream `S` with room for `limit` messages, and the
//! consumers `ask` for requests and `answer` for results. `are_pulling` says for each consumer
//! whether a pull request is open, and `is_drained(_, u64::MAX)` whether all its messages are
//! acknowledged.

use crate::server::{Nats, VERSIONS};
use crate::{consumer, eventually, message, prepare, receive_one};
use nats_core::ports::{Source, Transport as _};
use outbound_messaging_nats::Worker;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::Notify;

#[tokio::test(flavor = "multi_thread")]
async fn retries_failures_discards_malformed_requests_and_pulls_while_busy() {
    for version in VERSIONS {
        let nats = Nats::start(version, 1);
        let connection = prepare(&nats, 1, 100).await;
        let pulling =
            async || connection.are_pulling(&[consumer("ask"), consumer("absent")]).await.unwrap();
        assert_eq!(pulling().await, [false, false]);

        let worker = Worker {
            connection: connection.clone(),
            stream: "S".to_owned(),
            consumer: "ask".to_owned(),
            result_subject: "s.answer".to_owned(),
        };

        let (calls, release) = (&AtomicU32::new(0), &Notify::new());
        let handler = |number: u32| async move {
            if calls.fetch_add(1, Ordering::SeqCst) == 0 {
                return Err("the first call fails");
            }
            release.notified().await;
            Ok(number * 2)
        };

        let checks = async {
            // The handler never sees the malformed request. Its second call waits for `release`.
            connection.publish(&[message("s.ask", "malformed"), message("s.ask", "21")]).await;
            eventually("the request is redelivered", async || calls.load(Ordering::SeqCst) >= 2)
                .await;
            eventually("the busy worker pulls", async || pulling().await == [true, false]).await;
            assert!(!connection.is_drained(&consumer("ask"), u64::MAX).await.unwrap());

            release.notify_one();
            let mut answers =
                connection.subscribe(&Source::Consumer(consumer("answer"))).await.unwrap();
            assert_eq!(receive_one(&mut *answers).await.payload, b"42");

            eventually("both requests are settled", async || {
                connection.is_drained(&consumer("ask"), u64::MAX).await.unwrap()
            })
            .await;
        };

        tokio::select! {
            ended = worker.run(handler) => panic!("{ended:?}"),
            () = checks => {}
        }
        eventually("the last pull expires", async || pulling().await == [false, false]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_panics_or_hangs_affects_only_its_own_request() {
    let nats = Nats::start(VERSIONS[0], 1);
    let connection = prepare(&nats, 1, 100).await;
    let worker = Worker {
        connection: connection.clone(),
        stream: "S".to_owned(),
        consumer: "ask".to_owned(),
        result_subject: "s.answer".to_owned(),
    };

    // Request 0 hangs forever. Request 21 panics once, and is answered after its redelivery.
    let calls = &AtomicU32::new(0);
    let handler = |number: u32| async move {
        match number {
            0 => std::future::pending().await,
            _ => assert_ne!(calls.fetch_add(1, Ordering::SeqCst), 0, "the first call panics"),
        }
        Ok::<_, String>(number * 2)
    };

    let checks = async {
        connection.publish(&[message("s.ask", "0"), message("s.ask", "21")]).await;
        let answers = Source::Consumer(consumer("answer"));
        let mut answers = connection.subscribe(&answers).await.unwrap();
        assert_eq!(receive_one(&mut *answers).await.payload, b"42");
        assert!(!connection.is_drained(&consumer("ask"), u64::MAX).await.unwrap());
    };

    tokio::select! {
        ended = worker.run(handler) => panic!("{ended:?}"),
        () = checks => {}
    }
}
