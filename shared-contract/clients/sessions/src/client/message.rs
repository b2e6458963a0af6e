//! The contents of the messages from a host.

use super::Violation;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shared_contract::schema::Schema;
use std::sync::LazyLock;

/// Proof that a command was admitted. It says nothing about the outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The sequence number of the command's [`Change::Accepted`].
    pub sequence: u64,
    /// Whether an earlier request had admitted the command already.
    pub is_duplicate: bool,
}

/// The content of an update.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", content = "payload")]
#[non_exhaustive]
pub enum Change {
    /// The host admitted a command.
    #[serde(rename = "command.accepted")]
    #[non_exhaustive]
    Accepted {
        /// The command's name.
        name: String,
    },
    /// A handler emitted an application update.
    #[serde(rename = "application")]
    #[non_exhaustive]
    Application {
        /// One of the names in the [profile](super::Profile::update).
        name: String,
        /// A JSON object.
        data: Value,
    },
    /// A command ended.
    #[serde(rename = "command.outcome")]
    Outcome(Outcome),
}

/// The final result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Outcome {
    /// How the command ended.
    pub status: Status,
    /// The handler's output. It is null if there is an error.
    pub output: Value,
    /// Why the command failed or is uncertain.
    pub error: Option<HostError>,
}

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Status {
    /// It took effect.
    Completed,
    /// It failed.
    Failed,
    /// It was cancelled, and had no effect.
    Cancelled,
    /// It may have taken effect.
    Uncertain,
}

/// An error that the host or a handler reported.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, thiserror::Error)]
#[error("{code}: {message}")]
pub struct HostError {
    /// A stable code, such as `conflict`.
    pub code: String,
    /// An explanation for people.
    pub message: String,
    pub(super) retryable: bool,
}

/// Checks a reply or an update against the protocol's schema.
/// The findings are dropped, because they can quote payloads.
pub(super) fn validate(message: &Value) -> Result<(), Violation> {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
        Schema::compile(inbound_operator_http::REPLY_SCHEMA).expect("the schema is ours")
    });
    SCHEMA.check(message).map_err(|_| Violation::Malformed)
}

pub(super) fn decode<T: DeserializeOwned>(value: &Value) -> Result<T, Violation> {
    T::deserialize(value).map_err(|_| Violation::Malformed)
}
