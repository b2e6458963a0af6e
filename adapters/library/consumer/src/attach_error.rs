//! Why a session could not begin.

use crate::source::SourceError;
use application_core::inbox::consume::chain;
use application_core::store::StoreError;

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

impl From<SourceError> for AttachError {
    fn from(error: SourceError) -> Self {
        Self::Transient(error.to_string())
    }
}
