//! The errors that stop a consumer.

use application_core::store::StoreError;

/// All problems found in a configuration, displayed one per line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ConfigurationError(pub Vec<String>);

/// Why a consumer stopped without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum ConsumerError {
    /// The configuration is invalid.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    /// The database rejected a request and must be repaired.
    /// No offset was committed past the affected record.
    #[error(
        "the consumer stopped: its database rejected a request and must be repaired before a restart"
    )]
    Store(#[source] StoreError),
    /// The Kafka client failed fatally, or a partition's task panicked.
    #[error("the consumer stopped: {0}")]
    Client(String),
}
