//! Records in backoff, and the failed attempts of a stored record.

use crate::timestamp;
use application_core::operator::ports::PendingRetry;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Records that will be retried automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RetryList {
    /// The oldest 1,000.
    pub records: Vec<RetryLine>,
}

/// A record in backoff.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RetryLine {
    /// Consumer, topic, partition and offset.
    pub record: String,
    /// Its event id header.
    pub event_id: Option<String>,
    /// Failed attempts so far.
    pub attempts: u32,
    /// The time of the next attempt.
    pub retry_at: String,
}

/// A stored record's failed attempts.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FailedAttempts {
    /// Oldest first.
    pub attempts: Vec<FailedAttempt>,
}

/// One failed delivery attempt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FailedAttempt {
    /// When it failed.
    pub at: String,
    /// The HTTP status, if there was a response.
    pub status: Option<u64>,
    /// Why it failed.
    pub reason: String,
    /// The start of the response body.
    pub excerpt: Option<String>,
}

impl From<PendingRetry> for RetryLine {
    fn from(retry: PendingRetry) -> Self {
        Self {
            record: retry.record.to_string(),
            event_id: retry.event_id,
            attempts: retry.attempts,
            retry_at: timestamp::format(retry.retry_at),
        }
    }
}

impl From<Vec<PendingRetry>> for RetryList {
    fn from(retries: Vec<PendingRetry>) -> Self {
        Self {
            records: retries.into_iter().map(RetryLine::from).collect(),
        }
    }
}

impl FailedAttempts {
    /// Reads attempts in the JSON form that stores keep.
    pub fn from_stored(stored: &[serde_json::Value]) -> Self {
        let attempts = stored.iter().map(|attempt| {
            let text = |member: &str| attempt[member].as_str().map(str::to_owned);
            FailedAttempt {
                at: text("at").unwrap_or_default(),
                status: attempt["status"].as_u64(),
                reason: text("reason").unwrap_or_default(),
                excerpt: text("excerpt"),
            }
        });
        Self {
            attempts: attempts.collect(),
        }
    }
}
