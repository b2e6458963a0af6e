//! The records that consumers have sent to their dead-letter topics.

use crate::timestamp;
use application_core::inbox::ports::{DeadLetterNote, DeadLetterTotal};
use domain_core::instant::DatabaseInstant;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A record that a consumer has sent to its dead-letter topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterLine {
    /// When it was sent.
    pub at: String,
    /// The class of its failure.
    pub failure_class: String,
    /// The dead-letter topic. Absent if release 0.2.0 or an earlier one sent it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The HTTP status of the last attempt, if a webhook responded to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
}

/// All dead letters of a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeadLetterCount {
    /// Their number, including those that were replayed.
    pub count: u64,
    /// The latest one.
    pub latest: DeadLetterLine,
}

impl DeadLetterLine {
    /// Its cause and its topic, such as `(HANDLER_FAILED, HTTP 422) to shop.dead`.
    pub fn cause_and_topic(&self) -> String {
        let status = self.status.map(|status| format!(", HTTP {status}")).unwrap_or_default();
        let topic = self.topic.as_ref().map(|topic| format!(" to {topic}")).unwrap_or_default();
        format!("({}{status}){topic}", self.failure_class)
    }
}

impl From<&DeadLetterNote> for DeadLetterLine {
    fn from(note: &DeadLetterNote) -> Self {
        Self {
            at: timestamp::format(DatabaseInstant::from_epoch_micros(note.sent_micros)),
            failure_class: note.failure_class.clone(),
            topic: note.topic.clone(),
            status: note.status,
        }
    }
}

impl From<&DeadLetterTotal> for DeadLetterCount {
    fn from(total: &DeadLetterTotal) -> Self {
        Self { count: total.records, latest: (&total.latest).into() }
    }
}
