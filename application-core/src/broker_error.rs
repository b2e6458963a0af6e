//! The error of the ports through which consumers and jobs reach a broker.

/// A request to a broker has failed, and may succeed if it is repeated. The message is for
/// operators, and has no secrets or payloads.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BrokerError(String);

impl BrokerError {
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Describes an error with its causes.
    pub fn caused_by(error: &(dyn std::error::Error + 'static)) -> Self {
        Self(crate::error_chain(error))
    }
}

impl From<String> for BrokerError {
    fn from(message: String) -> Self {
        Self(message)
    }
}
