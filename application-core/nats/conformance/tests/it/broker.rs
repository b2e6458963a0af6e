//! A model of NATS: one deduplicating stream, shared pull consumers with redelivery, and Core
//! subscriptions.
//!
//! The executors under test send requests to *peers*, which the test plays, on the subjects
//! `crew.PEER.KIND`. A consumer is named after the kind that it reads. `shared.fault(n)` is true in
//! `n` percent of calls while faults are enabled. `shared.bug` is a defect that a test plants, and
//! that `shared.checker`, which records violated invariants, must then notice.

use crate::harness::{Bug, Shared};
use crate::scheduler::lock;
use application_core::Cause;
use async_trait::async_trait;
use nats_core::definition::Consumer;
use nats_core::ports::*;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const ACK_WAIT_MS: u64 = 1_000;
const POLL_INTERVAL_MS: u64 = 20;

#[derive(Debug, Clone)]
pub(crate) struct Message {
    pub(crate) subject: String,
    pub(crate) payload: String,
    pub(crate) at_ms: u64,
    /// When its consumer may next deliver it; `None` once it is acknowledged.
    visible_ms: Option<u64>,
}

impl Message {
    /// The subject's last token.
    pub(crate) fn kind(&self) -> &str {
        self.subject.rsplit('.').next().unwrap_or_default()
    }

    pub(crate) fn peer(&self) -> &str {
        self.subject.split('.').nth(1).unwrap_or_default()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.payload).unwrap_or_default()
    }
}

#[derive(Default)]
pub(crate) struct Broker {
    pub(crate) messages: Vec<Message>,
    /// The payload that each message id was first published with, whether or not it was stored.
    attempted: BTreeMap<String, String>,
    /// The message ids by which the stream deduplicates.
    stored: BTreeSet<String>,
    /// The peers that are not pulling from their consumers.
    pub(crate) offline: BTreeSet<String>,
    pub(crate) down: bool,
    pub(crate) reconnections: u64,
    /// No peer pulls before this time, because peers reconnect later than the executors.
    pub(crate) peers_return_ms: u64,
    /// The reply to every Core request. With `None`, requests time out.
    pub(crate) response: Option<Response>,
    pub(crate) publish_calls: usize,
}

impl Shared {
    /// Publishes as a peer.
    pub(crate) fn send(&self, subject: &str, payload: impl ToString) {
        let at_ms = self.time.now_ms();
        let message = Message {
            subject: subject.into(),
            payload: payload.to_string(),
            at_ms,
            visible_ms: Some(at_ms),
        };
        lock(&self.broker).messages.push(message);
    }

    async fn reach_broker(&self) -> Result<(), Cause> {
        self.delay().await;
        if lock(&self.broker).down || self.fault(5) {
            Err("NATS is unreachable".into())
        } else {
            Ok(())
        }
    }
}

pub(crate) struct Client(pub(crate) Arc<Shared>);

#[async_trait]
impl Transport for Client {
    async fn publish(&self, messages: &[Outgoing]) -> Vec<Published> {
        let shared = &self.0;
        let reached = shared.reach_broker().await.is_ok();
        lock(&shared.broker).publish_calls += 1;

        let publish = |message: &Outgoing| {
            let mut broker = lock(&shared.broker);
            let first_payload = broker
                .attempted
                .entry(message.message_id.clone())
                .or_insert_with(|| message.payload.clone());
            lock(&shared.checker)
                .require(*first_payload == message.payload, "one payload per message id");
            if !reached || shared.fault(10) {
                return Published::Refused("the stream is full".into());
            }

            // Without an acknowledgement, the message is as likely lost as stored.
            let is_unacknowledged = shared.fault(15);
            let is_lost = is_unacknowledged && shared.time.chance(50);
            if !is_lost {
                let is_new = broker.stored.insert(message.message_id.clone());
                drop(broker);
                // Core NATS, which has no stream, does not deduplicate.
                if is_new || message.stream.is_none() || shared.bug == Some(Bug::NoMessageId) {
                    shared.send(&message.subject, &message.payload);
                }
            }

            if is_unacknowledged {
                Published::Unknown("no acknowledgement".into())
            } else {
                Published::Acknowledged
            }
        };
        let outcomes = messages.iter().map(publish).collect();

        shared.delay().await;
        outcomes
    }

    async fn request(&self, subject: &str, payload: &[u8], timeout: Duration) -> Response {
        self.0.send(subject, String::from_utf8_lossy(payload));
        let response = lock(&self.0.broker).response.clone();
        self.0.time.pass(if response.is_some() { 1 } else { timeout.as_millis() as u64 }).await;
        response.unwrap_or(Response::Unknown("no response in time".into()))
    }

    async fn subscribe(&self, source: &Source) -> Result<Box<dyn Subscription>, Cause> {
        self.0.reach_broker().await?;
        let (kind, cursor) = match source {
            Source::Consumer(consumer) => (consumer.name.clone(), None),
            Source::Core(filter) => (
                filter.rsplit('.').next().unwrap_or_default().into(),
                Some(lock(&self.0.broker).messages.len()),
            ),
        };
        Ok(Box::new(Reader { shared: self.0.clone(), kind, cursor, batch: Vec::new() }))
    }

    /// Whether the consumer has acknowledged every message that was stored up to `time_ms`.
    async fn is_drained(&self, consumer: &Consumer, time_ms: u64) -> Result<bool, Cause> {
        self.0.reach_broker().await?;
        let pending = |message: &Message| {
            message.kind() == consumer.name
                && message.at_ms <= time_ms
                && message.visible_ms.is_some()
        };
        let drained = !lock(&self.0.broker).messages.iter().any(pending);
        self.0.delay().await;
        Ok(drained || self.0.bug == Some(Bug::DeadlineIgnoresBacklog))
    }

    fn connections(&self) -> u64 {
        lock(&self.0.broker).reconnections
    }

    /// Whether each peer pulls from its consumer, which has the peer's name.
    async fn are_pulling(&self, consumers: &[Consumer]) -> Result<Vec<bool>, Cause> {
        self.0.reach_broker().await?;
        let broker = lock(&self.0.broker);
        let have_returned = self.0.time.now_ms() >= broker.peers_return_ms;
        Ok(consumers
            .iter()
            .map(|consumer| have_returned && !broker.offline.contains(&consumer.name))
            .collect())
    }
}

struct Reader {
    shared: Arc<Shared>,
    kind: String,
    /// A Core subscription's next index in the broker's messages; `None` for a pull consumer.
    cursor: Option<usize>,
    /// The indexes of the delivered messages that await their acknowledgement.
    batch: Vec<usize>,
}

impl Reader {
    fn fetch(&mut self, limit: usize) -> Vec<Incoming> {
        let (shared, now) = (&self.shared, self.shared.time.now_ms());
        let mut broker = lock(&shared.broker);
        let available = |(_, message): &(usize, &mut Message)| {
            message.visible_ms.is_some_and(|visible| visible <= now) && message.kind() == self.kind
        };
        let is_core = self.cursor.is_some();
        let messages = broker.messages.iter_mut().enumerate().skip(self.cursor.unwrap_or(0));

        let mut incoming = Vec::new();
        self.batch.clear();

        for (index, message) in messages.filter(available).take(limit) {
            if is_core {
                self.cursor = Some(index + 1);
            } else {
                // The bug acknowledges the message as soon as it is delivered.
                message.visible_ms =
                    (shared.bug != Some(Bug::AcknowledgeBeforeCommit)).then_some(now + ACK_WAIT_MS);
                self.batch.push(index);
            }

            // Some planted bugs change what the executor sees.
            let (subject, payload) = shared.distort(message);
            incoming.push(Incoming {
                subject,
                payload: payload.into_bytes(),
                stored_ms: (!is_core).then_some(message.at_ms),
            });
        }
        incoming
    }
}

#[async_trait]
impl Subscription for Reader {
    async fn next(&mut self, limit: usize) -> Result<Vec<Incoming>, Cause> {
        self.shared.time.pass(POLL_INTERVAL_MS).await;
        if lock(&self.shared.broker).down {
            return Err("NATS is unreachable".into());
        }
        // Small batches spread one operation's results over the executors.
        let limit = if self.shared.fault(50) { 1 } else { limit };
        Ok(self.fetch(limit))
    }

    async fn settle(&mut self, dispositions: &[Disposition]) -> Result<(), Cause> {
        if self.batch.is_empty() {
            return Ok(());
        }

        self.shared.reach_broker().await?;
        let mut broker = lock(&self.shared.broker);
        for (index, disposition) in self.batch.iter().zip(dispositions) {
            let visible = &mut broker.messages[*index].visible_ms;
            *visible = match disposition {
                Disposition::Acknowledge => None,
                Disposition::Redeliver(delay) => {
                    visible.map(|_| self.shared.time.now_ms() + delay.as_millis() as u64)
                }
            };
        }
        Ok(())
    }
}
