//! Verifications: comparisons of a topic with the events recorded as delivered to it.

use crate::schema::query_parameters;
use crate::timestamp;
use crate::wire::{Reasons, requests};
use application_core::history::ports::verification as port;
use domain_core::verification::VerificationState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

// The macro declares the struct, with the `Reasons` that every operator action must give.
requests! {
    /// Starts a verification. Its `reportId` is the `Idempotency-Key`.
    VerifyRequest {
        /// The destination whose topic is read.
        #[schema(pattern = "^[a-z][a-z0-9-]{0,95}$")]
        destination: String,
        /// Only events appended at or after this time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(format = DateTime)]
        since: Option<String>,
    }
}

/// Selects a page of a list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PageQuery {
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9]{1,18}$")]
    pub cursor: Option<String>,
    /// The maximum number of items. The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// A verification's progress and result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    /// The id, by which a republish selects the missing and different events.
    pub report_id: String,
    /// `PENDING` until a process starts it, then `RUNNING`, `DONE` or `FAILED`.
    pub state: String,
    /// The destination.
    pub destination: String,
    /// Its topic.
    pub topic: String,
    /// Whether the topic existed. If not, all of its events are missing.
    pub topic_exists: bool,
    /// Only events appended at or after this time are checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The operator who requested it.
    pub requested_by: String,
    /// When it was requested.
    pub requested_at: String,
    /// When it reached `DONE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<String>,
    /// The cause of the latest failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Events recorded as delivered. Once it is `DONE`, this is the sum of the six counts after `records`, and `unknown`.
    pub events: u64,
    /// Records read from the topic.
    pub records: u64,
    /// Events found with the same key, value and headers.
    pub found: u64,
    /// Events that should be in the topic and are not.
    pub missing: u64,
    /// Events whose id was found only on a record with other content.
    pub different: u64,
    /// Events that the topic's retention has deleted.
    pub expired: u64,
    /// Events that the topic's compaction has deleted.
    pub compacted: u64,
    /// Events that were delivered to a topic that the destination used earlier.
    pub other_topic: u64,
    /// Events whose key is absent from a compacted topic: they were lost, or deleted by another producer's tombstone.
    #[serde(default)]
    pub unknown: u64,
}

/// The latest verifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerificationList {
    /// Newest first, at most 100.
    pub verifications: Vec<Verification>,
}

/// A page of a verification's missing and different events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerificationItems {
    /// Oldest first.
    pub events: Vec<VerificationItem>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// An event that is recorded as delivered but was not found intact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VerificationItem {
    /// The event's id.
    pub event_id: String,
    /// `MISSING` or `DIFFERENT`.
    pub problem: String,
    /// The partition of its latest acknowledgement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<i32>,
    /// The offset of its latest acknowledgement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
}

impl PageQuery {
    /// The key after which the page starts, and its size.
    pub fn bounds(&self) -> (i64, u32) {
        let after = self.cursor.as_ref().and_then(|cursor| cursor.parse().ok());
        (after.unwrap_or(0), self.limit.unwrap_or(100))
    }
}

query_parameters!(PageQuery);

impl From<port::Verification> for Verification {
    fn from(report: port::Verification) -> Self {
        let explained = report.expired + report.compacted + report.other_topic;
        let classified = report.found + report.missing + report.different + explained;
        let is_done = report.state == VerificationState::Done;

        Self {
            report_id: report.id.to_string(),
            state: report.state.to_string(),
            destination: report.destination.to_string(),
            topic: report.topic,
            topic_exists: report.topic_exists,
            since: report.since.map(timestamp::format),
            requested_by: report.requested_by,
            requested_at: timestamp::format(report.requested_at),
            finished_at: report.finished_at.map(timestamp::format),
            error: report.error,
            events: report.events,
            records: report.records,
            found: report.found,
            missing: report.missing,
            different: report.different,
            expired: report.expired,
            compacted: report.compacted,
            other_topic: report.other_topic,
            unknown: if is_done { report.events.saturating_sub(classified) } else { 0 },
        }
    }
}

impl FromIterator<Verification> for VerificationList {
    fn from_iter<I: IntoIterator<Item = Verification>>(reports: I) -> Self {
        Self { verifications: reports.into_iter().collect() }
    }
}

impl VerificationItems {
    /// A page of at most `limit` items.
    pub fn new(items: Vec<port::VerificationItem>, limit: u32) -> Self {
        let last = items.last().filter(|_| items.len() >= limit as usize);
        let item = |item: &port::VerificationItem| VerificationItem {
            event_id: item.event_id.clone(),
            problem: item.problem.to_string(),
            partition: item.partition,
            offset: item.offset,
        };
        Self {
            next_cursor: last.map(|item| item.position.to_string()),
            events: items.iter().map(item).collect(),
        }
    }
}
