//! Sending windows of one lane to one partition.
//!
//! Invariant: what is acknowledged of a lane's shipments is always their beginning. An implementation
//! that cannot go on without a gap ends everything behind the gap.

use super::store::OutboxEvent;
use crate::wire::WireRecords;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::lane::Lane;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// One window on its way.
#[derive(Debug, Clone)]
pub struct Shipment {
    /// Where it goes.
    pub lane: Lane,
    /// The window's identity.
    pub window: [u8; 16],
    /// The lane's window before, when that is still under way.
    pub follows: Option<[u8; 16]>,
    /// Apart from the producer that lanes share, so that a refusal can only be for the lane's own record.
    pub alone: bool,
    /// The events, in order; checked.
    pub events: Arc<Vec<OutboxEvent>>,
}

/// What became of a shipment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The offsets of the acknowledged beginning; −1 where the broker did not say.
    pub offsets: Vec<i64>,
    /// How it ended after that.
    pub end: End,
    /// Which producer sent it.
    pub producer: Arc<str>,
    /// From the call until all that could go was handed over: what was before it on its way comes first.
    pub send: Duration,
    /// From the call to the last answer, however late anybody asks for it.
    pub took: Duration,
}

impl Published {
    /// Nothing was handed over.
    #[must_use]
    pub fn nothing(end: End) -> Self {
        Self {
            offsets: Vec::new(),
            end,
            producer: "none".into(),
            send: Duration::ZERO,
            took: Duration::ZERO,
        }
    }
}

/// How a shipment ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// Everything is acknowledged.
    Complete,
    /// The rest was not handed over and nothing is wrong: there was no room, the first record of a
    /// producer goes alone, or the window before did not end whole.
    Short,
    /// The broker refused the rest for what it is, or its batch.
    Refused(Failure),
    /// The rest could not be sent, or nobody knows.
    Failed(Fault),
}

/// A fault that is not the events'.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Why.
    pub failure: Failure,
    /// Whether others go on: then this lane waits through a producer of its own.
    pub lane_only: bool,
}

/// Whether a topic is as its binding says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicCheck {
    /// It is: whoever is refused there is to blame itself.
    AsBound,
    /// It is not, or nobody can tell now: the lane waits for the topic.
    Changed(Failure),
}

/// Sends shipments.
#[async_trait::async_trait]
pub trait Broker: Send + Sync {
    /// Hands the events over before it returns, in the order of the calls; the future tells what became
    /// of them and MUST end by itself, within the implementation's deadline. A shipment that `follows`
    /// another is handed over only while that one was handed over whole and nothing of it has failed;
    /// otherwise it ends `Short` with nothing sent.
    fn publish(&self, shipment: Shipment) -> BoxFuture<'static, Published>;

    /// Like [`Self::publish`], but an event that has an entry in `records` MUST be sent as exactly that record. The
    /// default implementation sends only plain envelopes, and otherwise makes the lane wait.
    fn publish_formatted(
        &self,
        shipment: Shipment,
        records: WireRecords,
    ) -> BoxFuture<'static, Published> {
        if records.is_empty() {
            return self.publish(shipment);
        }
        let reason = format!(
            "destination {} has events in a wire format that this broker cannot send; it supports only the envelope \
             format with the hash key",
            shipment.lane.destination
        );
        let failure = Failure::new(
            Certainty::NotAccepted,
            FailureClass::DestinationChanged,
            reason,
        );
        let fault = Fault {
            failure,
            lane_only: true,
        };
        Box::pin(std::future::ready(Published::nothing(End::Failed(fault))))
    }

    /// Whether any broker takes something from this process; why not otherwise. Cheap.
    fn reachable(&self) -> Result<(), Failure>;

    /// Whether the lane can be sent to now; why not otherwise. Cheap: asked before each reading.
    fn ready(&self, lane: &Lane) -> Result<(), Failure>;

    /// Looks at the lane's topic, before an event is given up there. MUST end by itself.
    async fn check_topic(&self, lane: &Lane) -> TopicCheck;
}
