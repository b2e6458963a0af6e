//! Audit search, and the difference between an approval that an operator gave and a reference that
//! was typed.
//!
//! Invariant: audit rows are unchanged, so that exports verify and older clients can read them.
//! Approvals are listed beside the rows.

use crate::schema::{query_parameters, sort_orders};
use application_core::operator;
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// Filters the audit log. An absent filter matches every row.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[schema(as = AuditQuery)]
pub struct AuditSearch {
    /// Only rows about this subject: an event id, ordering key, destination, bulk action id or `outbox`. With
    /// `outbox:read`, also the id of an aggregate that has stored events, alone or after its type and a space.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 512)]
    pub subject: Option<String>,
    /// Only actions by this principal.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 200)]
    pub operator: Option<String>,
    /// Only this action: a row's `act`, such as `denied`, its label in the console, such as `Pause publishing`, or the
    /// name of a command, such as `skip` or `requeue`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 200)]
    pub action: Option<String>,
    /// Only actions under this incident or change ticket.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 512)]
    pub reference: Option<String>,
    /// Only actions at or after this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub since: Option<String>,
    /// Only actions before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub until: Option<String>,
    /// The sort order. The default is oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = sort_orders)]
    pub first: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(pattern = "^[0-9]{1,18}$")]
    pub cursor: Option<String>,
    /// The maximum number of rows. The default is 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1000)]
    pub limit: Option<u32>,
}

/// How an action was approved. At least one of `approvedBy` and `unverifiedReference` is present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Approval {
    /// The number of the action's audit row.
    pub number: i64,
    /// The second operator, who approved in an audited request of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approved_by: Option<String>,
    /// The text that the acting operator typed as `approval`. Countersign has not verified it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unverified_reference: Option<String>,
}

impl From<operator::Approval> for Approval {
    fn from(approval: operator::Approval) -> Self {
        Self {
            number: approval.number,
            approved_by: approval.approved_by,
            unverified_reference: approval.unverified_reference,
        }
    }
}

impl fmt::Display for Approval {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let given = self.approved_by.iter().map(|approver| format!("approved by {approver}"));
        let typed = self
            .unverified_reference
            .iter()
            .map(|text| format!("unverified approval reference \"{text}\""));
        out.write_str(&given.chain(typed).collect::<Vec<_>>().join("; "))
    }
}

query_parameters!(AuditSearch);
