//! The port through which subscriptions read a *log*: a destination's published events, which the
//! outbox's own database keeps in place of a broker. The relay's store writes it; see
//! [`LogProducer`](crate::relay::LogProducer).
//!
//! Invariant: an entry becomes visible only after every earlier one, and no offset is used twice.
//! Deleted events leave gaps.

use super::record::Record;
use crate::store::StoreError;
use domain_core::identity::{ClaimToken, EventId, TenantId};
use domain_core::instant::DatabaseInstant;
use std::time::Duration;

/// How long a lease lasts after it was taken or renewed.
pub const LOG_LEASE: Duration = Duration::from_secs(10);

/// The logs of one outbox. A destination that has published nothing has an empty one.
#[async_trait::async_trait]
pub trait EventLog: Send + Sync {
    /// Takes or renews a group's lease for [`LOG_LEASE`]. It MUST NOT be granted while another
    /// token's lease lasts.
    async fn lease(&self, group: &str, token: ClaimToken) -> Result<LeaseOutcome, StoreError>;

    /// Ends the token's lease at once. It MUST leave another token's lease alone.
    async fn release(&self, group: &str, token: ClaimToken) -> Result<(), StoreError>;

    /// The offset that each destination's next event gets, in the same order. It MUST NOT decrease
    /// when events are deleted.
    async fn ends(&self, destinations: &[String]) -> Result<Vec<i64>, StoreError>;

    /// The offset of the first retained event that was published at or after `time`, or else the
    /// log's end. If the clock has stepped back, it MAY be earlier, and MUST NOT be later.
    async fn offset_at(&self, destination: &str, time: DatabaseInstant) -> Result<i64, StoreError>;

    /// An offset after every event that was published before `time`. Unless the clock has stepped
    /// back, no other event is below it.
    async fn offset_until(
        &self,
        destination: &str,
        time: DatabaseInstant,
    ) -> Result<i64, StoreError>;

    /// The checkpoint of the log's subscription with this group, or `None` if there is none.
    async fn position(
        &self,
        destination: &str,
        group: &str,
    ) -> Result<Option<LogPosition>, StoreError>;

    /// The events from the offset `first` on, in order. Unless `first` is at the log's end or
    /// beyond, [`LogPage::next`] MUST be greater, also if one event exceeds the limit.
    async fn read(
        &self,
        destination: &str,
        first: i64,
        limit: ReadLimit,
    ) -> Result<LogPage, StoreError>;

    /// How long the log may keep an event, if retention's default is `period`. An unread event is
    /// kept for longer.
    async fn retention(&self, destination: &str, period: Duration) -> Result<Duration, StoreError>;
}

/// The answer to [`EventLog::lease`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseOutcome {
    /// The token holds the lease.
    Granted,
    /// Another token does.
    Taken,
}

/// The answer to [`EventLog::position`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogPosition {
    /// A process holds the group's lease.
    Moving,
    /// The first offset that the group has not finished.
    Stopped(i64),
}

/// Bounds one read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadLimit {
    /// The most records.
    pub records: u32,
    /// The page ends with the envelope that reaches this size.
    pub bytes: usize,
}

/// Consecutive events of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogPage {
    /// Their envelopes, as records of the log's topic.
    pub records: Vec<Record>,
    /// Where the next read starts. It also passes the offsets of deleted events.
    pub next: i64,
}

/// An event of a log that a receiver has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveredEvent {
    pub id: EventId,
    pub tenant: Option<TenantId>,
    pub offset: i64,
    /// When it was logged, in Unix milliseconds.
    pub logged_millis: Option<i64>,
}

/// Notices that a log has lost events which were delivered.
#[async_trait::async_trait]
pub trait LogLosses: Send + Sync {
    /// Reports and audits those of the events that are gone without having been erased or expired.
    /// Returns how many of them were not known to be lost.
    async fn record_lost(
        &self,
        destination: &str,
        subscription: &str,
        delivered: &[DeliveredEvent],
    ) -> Result<u64, StoreError>;
}
