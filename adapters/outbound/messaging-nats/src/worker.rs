//! Runs a peer of NATS operations. It pulls requests from its JetStream consumer, handles them and
//! publishes the results.
//!
//! Invariant: a request is acknowledged only after the stream has stored its result, and a pull
//! request is open at all times. The executor's `pulling.v1` adapter takes that as proof that the
//! peer is alive, and renews its leases.

use crate::Connection;
use async_nats::{Message, StatusCode};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

/// Each pull request lasts two intervals, so they overlap.
const PULL_INTERVAL: Duration = Duration::from_secs(1);
/// The consumer's `max_ack_pending` is the effective limit.
const PULL_BATCH: usize = 10_000;
/// How often a running handler's request is reported as in progress, which delays its redelivery.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Handles requests at least once each, up to the consumer's `max_ack_pending` at a time.
#[derive(Clone, Debug)]
pub struct Worker {
    /// The connection, authenticated as the peer.
    pub connection: Connection,
    /// The stream that stores the requests.
    pub stream: String,
    /// The peer's durable pull consumer.
    pub consumer: String,
    /// The subject for the peer's results.
    pub result_subject: String,
}

/// The connection was closed and will not reconnect.
#[derive(Debug, thiserror::Error)]
#[error("the NATS connection is closed")]
pub struct Closed;

impl Worker {
    /// Passes each JSON request to `handler` and publishes its result, until the future is dropped.
    ///
    /// The result must repeat the request's correlation fields. If the handler fails or panics, the
    /// request is redelivered after the consumer's `ack_wait`. A request that is not an `R` is
    /// logged and not redelivered.
    ///
    /// # Errors
    /// [`Closed`]. Outages are retried.
    pub async fn run<R, A, E, F>(&self, handler: impl Fn(R) -> F) -> Result<!, Closed>
    where
        R: DeserializeOwned,
        A: Serialize,
        E: Display,
        F: Future<Output = Result<A, E>>,
    {
        let client = &self.connection.client;
        let inbox = client.new_inbox();
        let mut messages = client.subscribe(inbox.clone()).await.map_err(|_| Closed)?;

        // Pulls and results share the client's queue, so neither may wait without the other
        // running.
        let mut pulling = pin!(self.keep_pulling(inbox));
        let mut in_flight = FuturesUnordered::new();

        // A pull request without responders means that the consumer is missing. Warn once per
        // outage.
        let mut missing = false;
        loop {
            tokio::select! {
                closed = &mut pulling => return closed,
                message = messages.next() => {
                    let message = message.ok_or(Closed)?;
                    let was_missing = missing;
                    missing = message.status == Some(StatusCode::NO_RESPONDERS);
                    if missing && !was_missing {
                        tracing::warn!(
                            stream = self.stream,
                            consumer = self.consumer,
                            "the consumer is unavailable; if this persists, run `countersign bundle provision --apply`"
                        );
                    }
                    if message.status.is_none() {
                        in_flight.push(self.handle(message, &handler));
                    }
                }
                Some(()) = in_flight.next() => {}
            }
        }
    }

    /// Keeps a pull request open, whose messages arrive at `inbox`.
    async fn keep_pulling(&self, inbox: String) -> Result<!, Closed> {
        let Connection { api, client, .. } = &self.connection;
        let next = format!("{api}.CONSUMER.MSG.NEXT.{}.{}", self.stream, self.consumer);
        let pull =
            json!({"batch": PULL_BATCH, "expires": (PULL_INTERVAL * 2).as_nanos()}).to_string();

        let mut ticks = interval(PULL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if self.connection.is_connected() {
                let sent =
                    client.publish_with_reply(next.clone(), inbox.clone(), pull.clone().into());
                sent.await.map_err(|_| Closed)?;
            }
        }
    }

    /// Runs the handler on one request, stores its result, and then acknowledges the request.
    async fn handle<R, A, E, F>(&self, message: Message, handler: &impl Fn(R) -> F)
    where
        R: DeserializeOwned,
        A: Serialize,
        E: Display,
        F: Future<Output = Result<A, E>>,
    {
        let Some(ack_subject) = &message.reply else {
            return;
        };

        // A lost acknowledgement only causes a redelivery.
        // `+ACK` completes the request, `+TERM` discards it, and `+WPI` reports work in progress.
        let acknowledge = async |word: &'static str| {
            let _ = self.connection.client.publish(ack_subject.clone(), word.into()).await;
        };

        let id = message.headers.as_ref().and_then(|headers| headers.get("Nats-Msg-Id"));
        let id = id.map(|id| id.as_str());
        let Ok(request) = serde_json::from_slice(&message.payload) else {
            tracing::warn!(
                message_id = id,
                "discarding a request that does not match the handler's type"
            );
            return acknowledge("+TERM").await;
        };

        let work = async {
            let result = handler(request).await.map_err(|error| error.to_string())?;
            let payload = serde_json::to_vec(&result).map_err(|error| error.to_string())?;
            // The derived id lets the stream deduplicate the result of a redelivered request.
            let result_id = id.map(|id| format!("{id}.result"));
            let any_stream = None;
            let stored = self.connection.store(
                &self.result_subject,
                any_stream,
                result_id.as_deref(),
                payload,
            );
            stored.await.map_err(|error| error.to_string())
        };

        let progress = async {
            let mut ticks = interval(PROGRESS_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            // The first tick is immediate.
            ticks.tick().await;
            loop {
                ticks.tick().await;
                acknowledge("+WPI").await;
            }
        };

        let outcome = tokio::select! {
            outcome = AssertUnwindSafe(work).catch_unwind() => {
                outcome.unwrap_or_else(|_| Err("the handler panicked".to_owned()))
            }
            never = progress => never,
        };

        match outcome {
            Ok(()) => acknowledge("+ACK").await,
            Err(error) => {
                tracing::warn!(message_id = id, error, "the request failed and will be redelivered")
            }
        }
    }
}
