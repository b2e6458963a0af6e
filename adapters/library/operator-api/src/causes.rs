//! Failed events, grouped by cause.

use crate::timestamp;
use application_core::operator::ports::Group;
use domain_core::failure::FailureClass;
use domain_core::severity::code;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Failed events with the same failure class, destination and contract. Filter by those three to list them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cause {
    /// The failure class. Absent for events that an operator put on hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The events' destination.
    pub destination: String,
    /// The events' contract.
    pub contract: String,
    /// The number of events. Counting may stop at 1,000.
    pub events: u64,
    /// The number of events parked behind the first 100 of them, counted up to 1,000.
    pub blocks: u64,
    /// When the earliest of them failed.
    pub first: String,
    /// When the latest of them failed.
    pub last: String,
    /// The runbook's path in the repository, `runbooks/CODE.md`. It is served at `/console/runbooks/CODE`.
    pub runbook: String,
    /// For `INVALID_PAYLOAD`, the ten fields that fail most often in up to 1,000 of the events.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<FieldCause>,
}

/// Failed events, grouped by cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Causes {
    /// Up to 100 groups, largest first.
    pub causes: Vec<Cause>,
    /// Whether the scan reached its limit. If so, there may be more groups, and more events in these.
    #[serde(default)]
    pub more: bool,
}

/// A payload field that fails validation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FieldCause {
    /// A JSON Pointer, with `*` for array indexes and map keys, or `payload` for the whole.
    pub field: String,
    /// `not declared`, `missing` or `invalid`.
    pub problem: String,
    /// The number of events in which it fails.
    pub events: u64,
}

impl Cause {
    /// The threshold at or above which `blocks` is only a lower bound. It is 0 for a group of more
    /// than 100 events, because only the first 100 are examined.
    pub fn blocks_counted_to(&self) -> u64 {
        const EXAMINED_EVENTS: u64 = 100;
        const MAX_COUNTED_BLOCKS: u64 = 1_000;
        if self.events > EXAMINED_EVENTS { 0 } else { MAX_COUNTED_BLOCKS }
    }
}

impl From<Group> for Cause {
    fn from(group: Group) -> Self {
        // Events without a failure class get the general runbook for failed events.
        let code = group.class.map_or(code::TROUBLE, FailureClass::as_str);
        Self {
            failure: group.class.map(|class| class.to_string()),
            destination: group.destination.to_string(),
            contract: group.contract.to_string(),
            events: group.count,
            blocks: group.blocks,
            first: timestamp::format(group.first),
            last: timestamp::format(group.last),
            runbook: format!("runbooks/{code}.md"),
            fields: Vec::new(),
        }
    }
}
