//! The publication authority: the system that sends the outbox's events to the broker. An *epoch*
//! is the period between two changes of authority.
//!
//! Invariant: one authority at a time; every switch begins the next epoch.

use crate::failure::named;

named!(
    /// The system that publishes events.
    Authority {
        /// An earlier poller, whose deliveries this outbox has not recorded.
        LegacyPolling = "LEGACY_POLLING",
        /// This outbox's relay.
        PollingV2 = "POLLING_V2",
        /// Change data capture reads the events from the database's log.
        Cdc = "CDC",
    }
);

/// The current epoch, and whether appends are frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Epoch {
    /// Starts at 1 and increases with each change of authority.
    pub number: i64,
    /// The system that publishes this epoch's events.
    pub authority: Authority,
    /// Whether appends are refused.
    pub frozen: bool,
}
