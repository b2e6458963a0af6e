//! The ports for switching between the relay and CDC.

use crate::audit::ActionContext;
use crate::debezium::cutover::{CutoverGate, StepError, Ticket};
use crate::store::StoreError;
use domain_core::authority::{Authority, Epoch};

/// The facts that decide whether the publisher can be switched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxFacts {
    /// The current epoch.
    pub epoch: Epoch,
    /// Whether the relay has events to send.
    pub pending: bool,
    /// Whether an event has failed, or is parked behind a failed event or a paused aggregate.
    pub blocked: bool,
    /// Whether delivery is paused for a destination or the whole outbox.
    pub paused: bool,
    /// Whether a relay holds a lease.
    pub relay_running: bool,
    /// The topics of all destinations.
    pub topics: Vec<String>,
    /// The topic of the sentinel destination, if that is published.
    pub sentinel_topic: Option<String>,
}

/// A sentinel as the outbox stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sentinel {
    /// The name of its delivery state.
    pub state: String,
    /// The hash of its envelope, in hexadecimal.
    pub envelope_sha256: String,
    /// Whether the relay has yet to send an event that was appended before it.
    pub earlier_pending: bool,
}

/// Switches the epoch and keeps the sentinels.
/// Each method is one transaction, and MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait SwitchStore: CutoverGate {
    /// The current facts.
    async fn outbox_facts(&self) -> Result<OutboxFacts, StoreError>;

    /// Publishes the sentinel contract unless it exists.
    async fn publish_sentinel_contract(&self) -> Result<(), StoreError>;

    /// Appends a sentinel for the current publisher unless it exists, even while appends are
    /// frozen.
    async fn append_sentinel(&self, ticket: Ticket, event_id: &str) -> Result<(), StoreError>;

    /// A sentinel, if it exists.
    async fn sentinel(&self, event_id: &str) -> Result<Option<Sentinel>, StoreError>;

    /// Starts the next epoch, appends its sentinel and commits the cutover. Returns `false`, and
    /// changes nothing, unless appends are frozen and the relay is drained.
    async fn switch(
        &self,
        ticket: Ticket,
        action: &ActionContext,
        to: Authority,
        sentinel: &str,
    ) -> Result<bool, StoreError>;
}

/// Reads the brokers' write permissions. It never changes them.
#[async_trait::async_trait]
pub trait WriteAccess: Send + Sync {
    /// The `topics` that `principal` may write to. `None` stands for the relay's principal.
    async fn writable(
        &self,
        principal: Option<&str>,
        topics: &[String],
    ) -> Result<Vec<String>, StepError>;
}
