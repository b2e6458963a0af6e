//! Why a consumer could not begin to read its topic. Each text is a message for operators.

use crate::source::SourceError;
use application_core::inbox::consume::chain;
use application_core::store::StoreError;

pub(crate) enum AttachError {
    /// The broker or the database is unavailable or not ready. The attempt is repeated.
    Transient(String),
    /// The saved offsets belong to another cluster. The attempt is repeated until that is resolved.
    ClusterChanged(String),
    /// The database rejected a request, which ends the consumer.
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

impl From<SourceError> for AttachError {
    fn from(error: SourceError) -> Self {
        Self::Transient(error.to_string())
    }
}
