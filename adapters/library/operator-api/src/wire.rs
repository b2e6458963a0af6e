//! Request bodies, and the error response.
//!
//! Invariant: the OpenAPI schemas are derived from these types, and the server validates requests
//! against them.

use crate::bulk::EventSelection;
use crate::bulk_records::RecordFilter;
use crate::schema::one_of;
use application_core::operator::ports::DeliveryStatus;
use domain_core::authority::Authority;
use domain_core::bulk::BulkStep;
use domain_core::delivery::Disposition;
use domain_core::inbox::Resume;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;
use utoipa::openapi::schema::Schema;

/// The fields that every action has. They are recorded in the audit log.
#[derive(Debug, Clone)]
pub struct Reasons {
    /// Your organization's code for the reason.
    pub reason_code: String,
    /// The reason, as one line of at most 1,000 bytes.
    pub reason: String,
    /// The incident or change ticket.
    pub reference: String,
    /// The ticket in which another person approved the action. Required for destructive actions.
    pub approval: Option<String>,
}

/// Declares request bodies: their own fields followed by those of [`Reasons`]. `as` keeps a released schema name.
macro_rules! requests {
    ($($(#[$meta:meta])* $name:ident $(as $schema:ident)? { $($(#[$member_meta:meta])* $member:ident: $type:ty,)* })+) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        $(#[schema(as = $schema)])?
        pub struct $name {
            $($(#[$member_meta])* pub $member: $type,)*
            /// Your organization's code for the reason.
            #[schema(example = "TOPIC_CORRECTED", pattern = "^[A-Za-z0-9][A-Za-z0-9._:-]{0,63}$")]
            pub reason_code: String,
            /// The reason, as one line of at most 1,000 bytes.
            #[schema(example = "max.message.bytes was too small", pattern = r"^[^\x00-\x1f\x7f-\x9f]*[^\x00-\x20\x7f-\xa0][^\x00-\x1f\x7f-\x9f]*$", max_length = 1000)]
            pub reason: String,
            /// The incident or change ticket.
            #[schema(example = "INC-4711", pattern = "^[A-Za-z0-9#][!-~]{0,511}$")]
            pub reference: String,
            /// The ticket in which another person approved the action. Required for destructive actions.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            #[schema(example = "CHG-12", pattern = "^[A-Za-z0-9#][!-~]{0,511}$")]
            pub approval: Option<String>,
        }

        impl From<Reasons> for $name {
            /// Leaves the request's own fields at their defaults.
            fn from(reasons: Reasons) -> Self {
                let Reasons { reason_code, reason, reference, approval } = reasons;
                Self { $($member: Default::default(),)* reason_code, reason, reference, approval }
            }
        }

        impl From<$name> for Reasons {
            fn from(request: $name) -> Self {
                let $name { reason_code, reason, reference, approval, .. } = request;
                Self { reason_code, reason, reference, approval }
            }
        }
    )+};
}
pub(crate) use requests;

requests! {
    /// An action on one event. It is rejected if the event has changed since you read it.
    EventActionRequest as DispositionOrder {
        /// The action.
        #[schema(schema_with = dispositions)]
        disposition: String,
        /// The event's `deliveryGeneration`, as you last read it.
        #[schema(minimum = 1)]
        delivery_generation: i64,
        /// The event's `rowVersion`, as you last read it.
        #[schema(minimum = 0)]
        row_version: i64,
        /// The id of the replacement event. Required for `COMPENSATE`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}$")]
        compensating_event_id: Option<String>,
    }

    /// An action on one held record. It is rejected if the record has changed since you read it.
    RecordActionRequest as HeldOrder {
        /// The action.
        #[schema(schema_with = record_dispositions)]
        disposition: String,
        /// The record's `rowVersion`, as you last read it.
        #[schema(minimum = 1)]
        row_version: i64,
    }

    /// Previews a replay: the consumer counts the matching records without applying them.
    ReplayRequest as ReplayOrder {
        /// The consumer's name.
        #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}$")]
        consumer: String,
        /// The consumer's topic, or its dead-letter topic. A destination's log in PostgreSQL is `@DESTINATION`.
        #[schema(pattern = "^@?[A-Za-z0-9._-]{1,249}$")]
        topic: String,
        /// Only records written at or after this time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(format = DateTime)]
        since: Option<String>,
        /// Only records written before this time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(format = DateTime)]
        until: Option<String>,
        /// Only records of this partition.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(minimum = 0)]
        partition: Option<i32>,
        /// The first offset (inclusive). Requires `partition`.
        #[serde(default)]
        #[schema(minimum = 0)]
        begin: i64,
        /// The end offset (exclusive). Requires `partition`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(minimum = 0)]
        end: Option<i64>,
        /// Only the events with these ids.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        #[schema(max_items = 100)]
        events: Vec<String>,
        /// Reprocess events that were already applied. Requires a second operator's approval.
        #[serde(default)]
        #[serde(rename = "anew")]
        reprocess: bool,
        /// The maximum number of records per second for each consumer process; 0 for no limit.
        #[serde(default)]
        #[schema(minimum = 0)]
        rate: u32,
        /// Only events of this contract.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(max_length = 200)]
        contract: Option<String>,
        /// Only this payload version of the contract.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(minimum = 1)]
        payload_version: Option<u32>,
    }

    /// Previews a bulk action on all events that match a filter.
    BulkRequest as BulkOrder {
        /// The action to apply to each event.
        #[schema(schema_with = bulk_dispositions)]
        disposition: String,
        /// The filter.
        #[serde(default)]
        events: EventSelection,
        /// Pause after this many events; 0 for no pause.
        #[serde(default)]
        #[schema(minimum = 0)]
        canary: u32,
        /// The maximum number of events per second; 0 for no limit.
        #[serde(default)]
        #[schema(minimum = 0)]
        rate: u32,
    }

    /// Previews a bulk action on all held records that match a filter.
    RecordSelectionRequest {
        /// The action to apply to each record.
        #[schema(schema_with = record_dispositions)]
        disposition: String,
        /// The records.
        #[serde(default)]
        records: RecordFilter,
        /// Pause after this many records; 0 for no pause.
        #[serde(default)]
        #[schema(minimum = 0)]
        canary: u32,
        /// Maximum records per second; 0 for no limit.
        #[serde(default)]
        #[schema(minimum = 0)]
        rate: u32,
    }

    /// The reason for an action that its path describes completely.
    ReasonRequest {
    }

    /// Advances a bulk action or a replay.
    StepRequest as StepOrder {
        /// The step to take.
        #[schema(schema_with = steps)]
        step: String,
    }

    /// Reassigns a destination's pending events to its topic's current partitions.
    RebindRequest as RebindOrder {
        /// The destination.
        #[schema(pattern = "^[a-z][a-z0-9-]{0,95}$")]
        destination: String,
    }

    /// Places or removes an event's legal hold.
    LegalHoldRequest as LegalHoldOrder {
        /// `true` exempts the event from retention; `false` removes the exemption.
        held: bool,
    }

    /// The reason for reading a payload.
    PayloadRequest as PayloadOrder {
    }

    /// Pauses or unpauses delivery. Appends continue.
    PauseRequest as FenceOrder {
        /// The target: `EVERYTHING`, a `DESTINATION`, or one aggregate (`SCOPE`).
        #[schema(schema_with = pause_kinds)]
        kind: String,
        /// The destination, or an aggregate's id, its type and id, or its ordering key. Empty for `EVERYTHING`.
        #[serde(default)]
        #[schema(max_length = 321)]
        name: String,
        /// The aggregate's tenant, if several tenants have an aggregate of that name. `system` stands for none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9._:-]{0,95}$")]
        tenant: Option<String>,
        /// `true` pauses; `false` unpauses.
        #[serde(rename = "raised")]
        paused: bool,
    }

    /// Freezes or unfreezes the outbox. While it is frozen, appends fail and delivery continues.
    FreezeRequest as AdmissionOrder {
        /// `true` freezes; `false` unfreezes.
        frozen: bool,
        /// How many seconds to wait for open transactions that have appended events. The default is 10.
        #[serde(default = "default_wait_seconds")]
        #[schema(minimum = 0, maximum = 20)]
        wait_seconds: u32,
    }

    /// Starts a new epoch with another publishing authority.
    EpochRequest as EpochOrder {
        /// The current epoch. The request is rejected if it has changed.
        #[schema(minimum = 1)]
        expected: i64,
        /// The system that publishes in the new epoch.
        #[schema(schema_with = authorities)]
        authority: String,
        /// How many seconds to wait for open transactions that have appended events. The default is 10.
        #[serde(default = "default_wait_seconds")]
        #[schema(minimum = 0, maximum = 20)]
        wait_seconds: u32,
    }
}

fn default_wait_seconds() -> u32 {
    10
}

fn dispositions() -> Schema {
    one_of(Disposition::ALL.iter().map(|variant| variant.as_str()))
}

fn record_dispositions() -> Schema {
    one_of(Resume::ALL.iter().map(|variant| variant.as_str()))
}

/// `COMPENSATE` is excluded because each event needs its own replacement.
fn bulk_dispositions() -> Schema {
    let all = Disposition::ALL.iter().copied();
    one_of(
        all.filter(|disposition| *disposition != Disposition::Compensate).map(Disposition::as_str),
    )
}

fn steps() -> Schema {
    one_of(BulkStep::ALL.iter().map(|variant| variant.as_str()))
}

fn pause_kinds() -> Schema {
    one_of(["EVERYTHING", "DESTINATION", "SCOPE"])
}

fn authorities() -> Schema {
    one_of(Authority::ALL.iter().map(|variant| variant.as_str()))
}

/// An error response (RFC 9457).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// The HTTP status's reason phrase.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A stable error code.
    pub code: String,
    /// What went wrong and what to do.
    pub detail: String,
    /// The request's id in the server's log.
    #[serde(default)]
    pub request_id: String,
    /// Validation errors. Each starts with the offending header, or with `/` and the name of the field or query parameter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// The missing permission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permission: Option<String>,
    /// The current state of the object, if that is why the action was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<Current>,
}

impl fmt::Display for Problem {
    /// Formats it as one line for a terminal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.detail)?;
        for error in &self.errors {
            write!(f, " {error}.")?;
        }

        if let Some(permission) = &self.permission {
            write!(f, " Missing permission: {permission}.")?;
        }
        if let Some(current) = &self.current {
            let current = serde_json::to_string(current).map_err(|_| fmt::Error)?;
            write!(f, " Current state: {current}")?;
        }
        Ok(())
    }
}

/// The current state of the object of a rejected action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Current {
    /// The state of the event, bulk action or replay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The event's delivery generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery_generation: Option<i64>,
    /// The row version of the event or held record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub row_version: Option<i64>,
    /// When the current delivery attempt ends at the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_flight_until: Option<String>,
    /// The current epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// The event of a record that is no longer stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_id: Option<String>,
}

impl Current {
    /// Reports only the state.
    pub fn in_state(state: &str) -> Self {
        Self { state: Some(state.to_owned()), ..Self::default() }
    }
}

impl From<DeliveryStatus> for Current {
    fn from(status: DeliveryStatus) -> Self {
        Self {
            state: Some(status.state.to_string()),
            delivery_generation: Some(status.generation),
            row_version: Some(status.row_version),
            ..Self::default()
        }
    }
}

/// The result of an action. It is stored, and returned again for a repeat with the same `Idempotency-Key`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(value_type = Object)]
pub struct Outcome(pub serde_json::Value);
