//! Records that consumers hold.

use crate::attempts::RecordDetails;
use crate::records::RecordCounts;
use crate::timestamp;
use application_core::operator::ports::Hold;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

impl HeldRecords {
    /// The maximum number of records in a response.
    pub const MOST: u32 = 1_000;
}

/// A record that could not be applied. It blocks later records with the same key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldLine {
    /// The record's id: consumer, topic, partition and offset.
    pub record: String,
    /// The record's event id header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_id: Option<String>,
    /// Why the record could not be applied.
    #[serde(rename = "trouble")]
    pub failure: String,
    /// Whether an operator has released it. The consumer then retries until it is applied or held again.
    pub released: bool,
    /// When it was held.
    pub since: String,
    /// The number of records with the same key that are waiting behind it.
    pub blocks: u64,
    /// Pass this as `rowVersion` to retry or skip the record.
    pub row_version: i64,
    /// Its aggregate, contract and failed attempts, if the store has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<RecordDetails>,
}

/// Records that consumers could not apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HeldRecords {
    /// Those that have been held longest come first.
    pub records: Vec<HeldLine>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    /// The matching records of all pages.
    #[serde(default)]
    pub counts: RecordCounts,
}

impl From<Vec<HeldLine>> for HeldRecords {
    /// Keeps only each record's latest attempt, which bounds the size of the response.
    fn from(mut records: Vec<HeldLine>) -> Self {
        for details in records.iter_mut().filter_map(|record| record.details.as_mut()) {
            details.failures = Vec::from_iter(details.failures.pop());
        }
        Self { records, next_cursor: None, counts: RecordCounts::default() }
    }
}

impl From<Hold> for HeldLine {
    fn from(hold: Hold) -> Self {
        Self {
            record: hold.record.to_string(),
            event_id: hold.event_id,
            failure: hold.failure.to_string(),
            released: hold.released,
            since: timestamp::format(hold.since),
            blocks: hold.behind,
            row_version: hold.row_version,
            details: None,
        }
    }
}
