//! Records in backoff, and the failed attempts of a stored record.

use crate::records::RecordCounts;
use crate::{tenant, timestamp};
use application_core::operator::ports::{PendingRetry, RetryDetails};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Replaces the time of a next attempt that has passed. The record then waits for an open circuit
/// breaker, a pause or a free request slot.
pub const OVERDUE: &str = "as soon as possible";

/// When a next attempt is made, for a line of text.
pub fn next_attempt(retry_at: &str) -> String {
    if timestamp::is_past(retry_at) { OVERDUE.to_owned() } else { format!("at {retry_at}") }
}

/// Records that will be retried automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RetryList {
    /// Oldest first.
    pub records: Vec<RetryLine>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    /// The matching records of all pages.
    #[serde(default)]
    pub counts: RecordCounts,
}

/// A record in backoff.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RetryLine {
    /// Consumer, topic, partition and offset.
    pub record: String,
    /// Its event id header.
    pub event_id: Option<String>,
    /// Failed attempts so far.
    pub attempts: u32,
    /// The time of the next attempt.
    pub retry_at: String,
    /// Pass this as `rowVersion` to skip the record. Only the list of records in backoff has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row_version: Option<i64>,
    /// Why it is retrying. A list of several records in backoff has only each one's latest three attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<RecordDetails>,
}

/// A stored record's aggregate, contract and failed attempts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordDetails {
    /// The aggregate's type, a space and its id, if the record names one.
    pub aggregate: Option<String>,
    /// The event's tenant, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Its contract, followed by `.vN` if the version is known.
    #[serde(default)]
    pub contract: Option<String>,
    /// Whether this database's outbox has the event.
    pub in_outbox: bool,
    /// The first and the latest 49 failed attempts, oldest first, without their excerpts. The list of held records has only
    /// the latest.
    pub failures: Vec<FailedAttempt>,
}

/// A stored record's failed attempts.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedAttempts {
    /// Oldest first.
    pub attempts: Vec<FailedAttempt>,
}

/// One failed delivery attempt.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailedAttempt {
    /// When it failed.
    pub at: String,
    /// The HTTP status, or 0 if a worker's handler failed. Absent if there was no response.
    pub status: Option<u64>,
    /// Why it failed.
    pub reason: String,
    /// The start of the response body.
    pub excerpt: Option<String>,
}

/// Leaves out the excerpt, which may quote the payload.
impl std::fmt::Debug for FailedAttempt {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut attempt = out.debug_struct("FailedAttempt");
        attempt.field("at", &self.at).field("status", &self.status);
        attempt.finish_non_exhaustive()
    }
}

impl RecordDetails {
    /// The aggregate with its tenant.
    pub fn aggregate_name(&self) -> Option<String> {
        Some(tenant::qualify(self.aggregate.as_ref()?, self.tenant.as_deref()))
    }
}

impl From<RetryDetails> for RecordDetails {
    fn from(details: RetryDetails) -> Self {
        Self {
            aggregate: details.aggregate,
            tenant: details.tenant.filter(|name| tenant::named(name).is_some()),
            contract: details.contract,
            in_outbox: details.in_outbox,
            failures: FailedAttempts::from_stored(&details.failures).attempts,
        }
    }
}

impl From<PendingRetry> for RetryLine {
    fn from(retry: PendingRetry) -> Self {
        Self {
            record: retry.record.to_string(),
            event_id: retry.event_id,
            attempts: retry.attempts,
            retry_at: timestamp::format(retry.retry_at),
            row_version: None,
            details: None,
        }
    }
}

impl From<Vec<PendingRetry>> for RetryList {
    fn from(retries: Vec<PendingRetry>) -> Self {
        Self {
            records: retries.into_iter().map(RetryLine::from).collect(),
            next_cursor: None,
            counts: RecordCounts::default(),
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
        Self { attempts: attempts.collect() }
    }

    /// Whether the latest attempt that was answered is a worker's.
    pub fn are_from_worker(&self) -> bool {
        let answered = self.attempts.iter().rfind(|attempt| attempt.status.is_some());
        answered.is_some_and(FailedAttempt::is_from_worker)
    }
}

impl FailedAttempt {
    /// Whether a worker has reported it. Its excerpt is then the handler's error.
    pub fn is_from_worker(&self) -> bool {
        self.status == Some(application_core::inbox::ports::Response::WORKER.into())
    }
}
