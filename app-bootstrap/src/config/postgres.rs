//! The keys of a profile that tune its use of the database.

use super::keys;
use super::values::{Values, narrow};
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

    pub(super) fn has_changing_address(&self) -> bool {
        self.get(keys::POSTGRES_ADDRESS) == "changing"
    }
}

/// The `[postgres]` table.
#[derive(Debug, Clone, Copy)]
pub struct Postgres {
    pub tls_policy: TlsPolicy,
    /// Whether the database's storage is declared durable without `fsync`.
    pub has_durable_storage: bool,
    /// Whether a failover is declared to change the database's address.
    pub has_changing_address: bool,
    /// Whether the database's users must be kept out of the server's other outboxes.
    pub requires_own_users: bool,
    /// Pooled database connections of one process.
    pub max_connections: u32,
    /// When the pending queue may be truncated.
    pub truncate: TruncatePolicy,
    /// The bytes of records that all subscriptions to logs may keep in memory.
    pub consumer_memory: Option<u64>,
}

impl Postgres {
    pub(super) fn of(values: Values<'_>) -> Self {
        let shares_users = values.find(keys::POSTGRES_SHARED_USERS) == Some("true");
        Self {
            tls_policy: values.tls_policy(),
            has_durable_storage: values.get(keys::POSTGRES_STORAGE) == "durable",
            has_changing_address: values.has_changing_address(),
            requires_own_users: values.is_production() && !shares_users,
            max_connections: narrow(values.get(keys::POSTGRES_MAX_CONNECTIONS)),
            truncate: match values.get(keys::POSTGRES_TRUNCATE) {
                "always" => TruncatePolicy::Always,
                "never" => TruncatePolicy::Never,
                _ => TruncatePolicy::Auto,
            },
            consumer_memory: values.find(keys::POSTGRES_CONSUMER_MEMORY),
        }
    }
}
