//! Erasures: the deletion of all events and held records of an aggregate or a tenant.

use crate::schema::{one_of, query_parameters};
use crate::timestamp;
use crate::wire::{Reasons, requests};
use application_core::history::ports::erasure as port;
use domain_core::erasure::{ErasureState, ErasureStep};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::Schema;

const NOTHING_MATCHES: &str = "No event or stored record matches, so this erasure deletes none. Check the aggregate id \
                               and the tenant, which must match exactly.";

// The macro declares each struct, with the `Reasons` that every operator action must give.
requests! {
    /// Previews an erasure. It needs `aggregate`, `tenant` or both. Its `erasureId` is the `Idempotency-Key`.
    EraseRequest {
        /// The aggregate's id, or its type, a space and its id.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(max_length = 256)]
        aggregate: Option<String>,
        /// Only the aggregate of this type. Requires `aggregate`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(max_length = 200)]
        aggregate_type: Option<String>,
        /// The tenant. With `aggregate`, only that tenant's aggregate.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(max_length = 96)]
        tenant: Option<String>,
    }

    /// Approves, applies or cancels an erasure.
    ErasureStepRequest {
        /// The step to take.
        #[schema(schema_with = steps)]
        step: String,
        /// With `APPLY`, also erases events that are pending or that a subscription has not finished. Otherwise the step is rejected while there are any.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        discard_undelivered: bool,
    }
}

/// Selects erasures.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ErasureQuery {
    /// Only erasures that name the aggregate with this id, or that erased one of its events.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 256)]
    pub aggregate: Option<String>,
}

/// The latest erasures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureList {
    /// Newest first, at most 100.
    pub erasures: Vec<Erasure>,
}

/// An erasure's preview, progress and result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Erasure {
    /// The erasure's id.
    pub erasure_id: String,
    /// `COUNTING`, `PREVIEWED`, `APPROVED`, `RUNNING`, `DONE` or `CANCELLED`.
    pub state: String,
    /// The aggregate's id. It may be personal data, so it is removed when the erasure is done or cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aggregate: Option<String>,
    /// The SHA-256 hash of the aggregate's id, in hexadecimal. Absent if a whole tenant is erased.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aggregate_sha256: Option<String>,
    /// The aggregate type that it is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aggregate_type: Option<String>,
    /// The tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The operator who requested it.
    pub requested_by: String,
    /// When it was requested.
    pub requested_at: String,
    /// The request's incident or ticket.
    pub reference: String,
    /// The requester's reason. Absent in the list of erasures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The second operator, who approved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approved_by: Option<String>,
    /// The operator who applied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_by: Option<String>,
    /// When it reached `DONE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<String>,
    /// What a running erasure is waiting for. It continues automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// The events that matched at preview time, by tenant and aggregate type.
    pub matches: Vec<ErasureMatch>,
    /// The counts at preview time. Events appended before the erasure is applied are erased too.
    pub preview: ErasureCounts,
    /// The counts of the data erased so far.
    pub erased: ErasureCounts,
    /// The number of topic records that remain in Kafka.
    pub offsets: u64,
    /// Other places that may still have the data, each with what to do, once it is `DONE`. From the preview on, it also
    /// names each subscription that has not finished some of the events.
    pub remaining: Vec<String>,
    /// Present if nothing matches, as after a mistyped id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The matching events of one tenant and aggregate type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErasureMatch {
    /// The tenant, or `system`.
    pub tenant: String,
    /// The aggregate type.
    pub aggregate_type: String,
    /// The number of events.
    pub events: u64,
}

/// The extent of an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErasureCounts {
    /// Events, without those under a legal hold.
    pub events: u64,
    /// Those of `events` that are pending, parked or failed, or that a subscription has not finished.
    pub undelivered: u64,
    /// Events that are kept because of a legal hold.
    pub legal_holds: u64,
    /// Records that consumers have stored: held, in backoff, or behind such a record.
    pub held_records: u64,
    /// Rows of adopted and imported outbox tables. The preview does not count them.
    pub source_rows: u64,
}

/// A page of the topic records that an erasure could not delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErasureOffsets {
    /// The records.
    pub offsets: Vec<ErasureOffset>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A topic record with erased data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErasureOffset {
    /// The topic.
    pub topic: String,
    /// The topic's id at the time. A recreated topic has another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_id: Option<String>,
    /// The partition. Absent if another system, such as a CDC connector, published the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<i32>,
    /// The offset. Absent if a send was indeterminate, or if another system published the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<i64>,
    /// The event's id, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_id: Option<String>,
}

query_parameters!(ErasureQuery);

impl From<port::Erasure> for Erasure {
    fn from(erasure: port::Erasure) -> Self {
        let matched =
            |(tenant, aggregate_type, events)| ErasureMatch { tenant, aggregate_type, events };

        let extent =
            if erasure.state == ErasureState::Done { erasure.erased } else { erasure.preview };
        let is_empty = extent == port::ErasureCounts::default()
            && !matches!(erasure.state, ErasureState::Counting | ErasureState::Cancelled);

        Self {
            warning: is_empty.then(|| NOTHING_MATCHES.to_owned()),
            erasure_id: erasure.id.to_string(),
            state: erasure.state.to_string(),
            aggregate: erasure.aggregate,
            aggregate_sha256: erasure.aggregate_sha256,
            aggregate_type: erasure.aggregate_type,
            tenant: erasure.tenant.map(|tenant| tenant.as_str().to_owned()),
            requested_by: erasure.requested_by,
            requested_at: timestamp::format(erasure.requested_at),
            reference: erasure.reference,
            reason: None,
            approved_by: erasure.approved_by,
            applied_by: erasure.applied_by,
            finished_at: erasure.finished_at.map(timestamp::format),
            waiting_for: erasure.waiting_for,
            matches: erasure.matches.into_iter().map(matched).collect(),
            preview: erasure.preview.into(),
            erased: erasure.erased.into(),
            offsets: erasure.offsets,
            remaining: erasure.remaining,
        }
    }
}

impl From<port::ErasureCounts> for ErasureCounts {
    fn from(counts: port::ErasureCounts) -> Self {
        Self {
            events: counts.events,
            undelivered: counts.undelivered,
            legal_holds: counts.legal_holds,
            held_records: counts.held_records,
            source_rows: counts.source_rows,
        }
    }
}

impl ErasureOffsets {
    /// A page of at most `limit` records.
    pub fn new(records: Vec<port::ErasureOffset>, limit: u32) -> Self {
        let last = records.last().filter(|_| records.len() >= limit as usize);
        let next_cursor = last.map(|record| record.number.to_string());
        let offset = |record: port::ErasureOffset| ErasureOffset {
            topic: record.topic,
            topic_id: record.topic_id,
            partition: record.partition,
            offset: record.offset,
            event_id: record.event_id,
        };
        Self { offsets: records.into_iter().map(offset).collect(), next_cursor }
    }
}

fn steps() -> Schema {
    one_of(ErasureStep::ALL.iter().map(|step| step.as_str()))
}
