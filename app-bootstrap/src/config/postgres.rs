//! The keys of a profile that tune its use of the database.

use super::values::{Values, narrow};
use super::{Environment, Profile, keys};
use application_core::relay::Polling;
use outbound_persistence_postgres::{TlsPolicy, TruncatePolicy};

impl Values<'_> {
    /// What every connection to PostgreSQL must ensure.
    pub(super) fn tls_policy(&self) -> TlsPolicy {
        match (self.get(keys::ENVIRONMENT), self.get(keys::POSTGRES_SERVER_CERTIFICATE)) {
            ("development", _) => TlsPolicy::Optional,
            (_, "unverified") => TlsPolicy::Encrypted,
            _ => TlsPolicy::Verified,
        }
    }
}

impl Profile {
    pub(crate) fn tls_policy(&self) -> TlsPolicy {
        Values(&self.settings).tls_policy()
    }

    /// Whether the database's storage is declared durable without `fsync`.
    pub fn durable_storage(&self) -> bool {
        self.get(keys::POSTGRES_STORAGE) == "durable"
    }

    /// Whether a failover is declared to change the database's address.
    pub(crate) fn has_changing_address(&self) -> bool {
        self.get(keys::POSTGRES_ADDRESS) == "changing"
    }

    /// Whether the database's users must be kept out of the server's other outboxes.
    pub(crate) fn requires_own_users(&self) -> bool {
        self.environment == Environment::Production
            && self.find(keys::POSTGRES_SHARED_USERS) != Some("true")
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
