//! The results of reconciliation, which checks that each event reached its topic and subscriptions.
//! An account holds the counts for one destination or subscription, and its watermark is the point
//! up to which events were examined.

use domain_core::identity::LogicalDestinationId;
use domain_core::instant::DatabaseInstant;
use std::time::Duration;

/// How far a destination's publication, or one subscription to it, is checked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Account {
    /// `None` for a subscription to a topic that this outbox does not publish.
    pub destination: Option<LogicalDestinationId>,
    /// `None` for the destination's publication.
    pub subscription: Option<String>,
    /// Why the account is not checked at all.
    pub not_checked: Option<NotChecked>,
    /// When the newest examined event was appended.
    pub checked_through: Option<DatabaseInstant>,
    /// The age of the oldest event that was not examined yet, if there is one.
    pub behind: Option<Duration>,
    /// Examined events that are still pending, failed, unread or stored.
    pub in_transit: u64,
    /// Events that are missing.
    pub missing: u64,
    /// Records in the topic that have no event.
    pub unexplained: u64,
    /// Discrepancies that an operator has acknowledged.
    pub acknowledged: u64,
    /// Events for which the evidence allows no verdict.
    pub undecidable: u64,
    /// Events that retention deleted before they had a verdict.
    pub expired: u64,
    /// Whether a verification of the topic is unfinished.
    pub topic_pending: bool,
    /// Why that verification failed last.
    pub topic_error: Option<String>,
    /// When the last one finished.
    pub topic_checked_at: Option<DatabaseInstant>,
    /// Why events have had no verdict for ten minutes, if the cause may not end by itself.
    pub stall: Option<Stall>,
}

/// Why an account's events get no verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stall {
    /// So many events are in transit that the watermark waits.
    Full,
    /// The destination has moved, and the subscription does not read its new topic.
    OldTopic,
    /// The watermark does not move.
    /// The text names the open transactions that it waits for, if there are any.
    Behind(Option<String>),
}

/// Why an account is not checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotChecked {
    /// The subscription reads another outbox's topic.
    ForeignTopic,
    /// The consumer has not recorded which contracts it accepts.
    NoFilter,
    /// No process has reconciled it yet.
    NotStarted,
}

impl NotChecked {
    /// The reason, for operators.
    pub fn describe(self) -> &'static str {
        match self {
            Self::ForeignTopic => "its topic is not a destination of this outbox",
            Self::NoFilter => {
                "its consumer has not recorded its contracts; upgrade and restart the consumer"
            }
            Self::NotStarted => "waiting for `countersign serve` to make its first check",
        }
    }
}
