//! The errors that stop a consumer.

use crate::configuration::ConfigurationError;
use application_core::inbox::consume::chain;
use application_core::store::StoreError;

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
    /// The Kafka client failed fatally.
    #[error("the Kafka consumer stopped: {0}")]
    Client(String),
}

/// Why a session could not begin.
pub(crate) enum AttachError {
    Transient(String),
    ClusterChanged(String),
    Store(StoreError),
}

impl From<StoreError> for AttachError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Refused { .. } => Self::Store(error),
            _ => Self::Transient(chain(&error)),
        }
    }
}
