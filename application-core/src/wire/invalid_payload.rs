//! The error of the ports that check and encode payloads.

/// A payload does not fit its schema. The message names the fields, and none of their values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidPayload(pub String);

impl From<String> for InvalidPayload {
    fn from(message: String) -> Self {
        Self(message)
    }
}
