//! The keys of a profile that tune its use of the database.

use super::values::{Values, narrow};
use super::{Profile, keys};
use application_core::relay::Polling;
use outbound_persistence_postgres::TruncatePolicy;

impl Profile {
    /// Whether the database's storage is declared durable without `fsync`.
    pub fn durable_storage(&self) -> bool {
        self.get(keys::POSTGRES_STORAGE) == "durable"
    }

    /// Pooled database connections of one process.
    pub fn max_connections(&self) -> u32 {
        narrow(self.get(keys::POSTGRES_MAX_CONNECTIONS))
    }

    /// Adaptive, unless the profile sets a poll interval.
    pub(crate) fn polling(&self) -> Polling {
        if Values(&self.settings).is_written(keys::RELAY_POLL_INTERVAL) {
            Polling::Fixed
        } else {
            Polling::Adaptive
        }
    }

    /// When the pending queue may be truncated.
    pub fn truncate(&self) -> TruncatePolicy {
        match self.get(keys::POSTGRES_TRUNCATE) {
            "always" => TruncatePolicy::Always,
            "never" => TruncatePolicy::Never,
            _ => TruncatePolicy::Auto,
        }
    }
}
