//! The broker port: publishes batches of events to topic partitions.
//! Implement [`RelayBroker`] to add a broker.
//!
//! The relay sends each lane's events in order, with at most two batches in flight.
//!
//! Invariant: the acknowledged events of a lane are a prefix of the events that were sent. After
//! one record fails, no later record of that lane is reported as acknowledged. The relay resends
//! from the first unacknowledged event, so delivery is at least once and in order.

use super::routes::Routes;
use super::store::OutboxEvent;
use crate::wire::WireRecords;
use domain_core::failure::Failure;
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// A producer for the topics of the outbox's destinations.
#[async_trait::async_trait]
pub trait RelayBroker: Send + Sync {
    /// Starts sending a batch. The batches of a lane MUST be sent in the order of the calls, even
    /// if their futures are never polled. The future MUST resolve within the implementation's
    /// delivery timeout.
    ///
    /// If the batch named by [`Batch::follows`] was not sent in full, or any of its records has
    /// failed, this batch MUST end as [`BatchOutcome::Short`] with nothing sent.
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult>;

    /// Whether the store publishes a batch when it settles it. The relay then opens and settles
    /// each batch in one write, before it fetches the next, which could otherwise overtake one that
    /// a failover has undone. Such a broker MUST send nothing, and answer without waiting.
    fn publishes_on_settle(&self) -> bool;

    /// Checks that some broker is connected and accepts this process's credentials. While none
    /// does, the relay releases its lanes to other workers. Called in every cycle, so it MUST
    /// answer from cached state.
    fn reachable(&self) -> Result<(), Failure>;

    /// Checks that the lane's partition accepts records.
    /// Called before every fetch, so it MUST answer from cached state.
    fn ready(&self, lane: &Lane) -> Result<(), Failure>;

    /// The configured destinations and the connected cluster, from cached state. With `None`, the
    /// relay may lease the lanes of every destination, and its cluster is not checked.
    fn routes(&self) -> Option<Arc<Routes>>;

    /// Fetches fresh metadata for the lane's topic. The relay calls this before it marks a rejected
    /// event as failed, to rule out a misconfigured topic as the cause. MUST time out by itself.
    async fn check_topic(&self, lane: &Lane) -> TopicCheck;
}

/// Consecutive events of one lane, sent together.
#[derive(Debug, Clone)]
pub struct Batch {
    /// The destination and partition.
    pub lane: Lane,
    /// The batch id.
    pub batch_id: [u8; 16],
    /// The id of the lane's previous batch, if that is still in flight.
    pub follows: Option<[u8; 16]>,
    /// Whether to isolate the batch: send one record per request, through a producer that healthy
    /// lanes do not use. A rejection then identifies its record and affects no other lane.
    pub alone: bool,
    /// The validated events, in order.
    pub events: Arc<Vec<OutboxEvent>>,
    /// An event that has an entry here MUST be sent as exactly that record, and any other as its
    /// stored JSON envelope.
    pub records: WireRecords,
}

/// The broker's response to a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishResult {
    /// One offset for each event of the acknowledged prefix, or -1 if the broker reported none.
    pub offsets: Vec<i64>,
    /// The outcome for the events after that prefix.
    pub end: BatchOutcome,
    /// The producer's name, for the delivery history.
    pub producer: Arc<str>,
    /// The time from the call until the producer had queued the records, including any wait for the
    /// previous batch.
    pub send: Duration,
    /// The time from the call until the broker's last response, regardless of when the future is
    /// polled.
    pub took: Duration,
}

impl PublishResult {
    /// The result of a batch of which no record was sent.
    #[must_use]
    pub fn nothing(end: BatchOutcome) -> Self {
        Self {
            offsets: Vec::new(),
            end,
            producer: "none".into(),
            send: Duration::ZERO,
            took: Duration::ZERO,
        }
    }
}

/// How a batch ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOutcome {
    /// Every event was acknowledged.
    Complete,
    /// The remaining events were not sent, and there was no error. For example, the producer's
    /// buffer was full, or the previous batch was incomplete. The relay sends them again.
    Short,
    /// The broker rejected one of the remaining records, for example as too large.
    /// The relay bisects them to find it.
    Refused(Failure),
    /// The remaining events failed for a reason unrelated to their content, such as a timeout, and
    /// may have been written. The relay backs off and retries without limit.
    Failed(SendFailure),
}

/// A failure of the broker, the topic or the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendFailure {
    /// The cause.
    pub failure: Failure,
    /// Whether other lanes are unaffected.
    /// The relay then isolates this lane's retries; see [`Batch::alone`].
    pub lane_only: bool,
}

/// Whether a topic meets the requirements of its destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicCheck {
    /// It does, so a rejection was caused by the record.
    AsBound,
    /// It does not, or it could not be checked. The lane stalls and no event fails.
    Changed(Failure),
}
