//! The audit log.
//!
//! Invariant: a row is sent complete, so that the client can verify its seal.

use crate::action_names::in_words;
use crate::approvals::Approval;
use crate::timestamp;
use crate::view::PauseLine;
use domain_core::audit::{AuditEntry, AuditRow};
use domain_core::hashing::Sha256Digest;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The start of a denial's title.
pub const DENIED_PREFIX: &str = "Denied: ";

/// A page of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditPage {
    /// The rows.
    pub rows: Vec<AuditLine>,
    /// Pass this as `cursor` to get the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    /// One entry for each row that has an approval of either kind.
    #[serde(default)]
    pub approvals: Vec<Approval>,
    /// The aggregates of the subjects that are the ordering keys of pauses. They are read from stored events, so an
    /// erased aggregate is absent. The caller needs `outbox:read` as well.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aggregates: Vec<PauseLine>,
}

/// An audit row. Its seal chains it to all earlier rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuditLine {
    /// The row's number. Numbers start at 1 and have no gaps.
    pub number: i64,
    /// The time of the action.
    pub acted_at: String,
    /// The principal who requested the action.
    pub operator: String,
    /// The permission that allowed the action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permission: Option<String>,
    /// Your organization's code for the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason_code: Option<String>,
    /// The reason, as free text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The incident or change ticket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reference: Option<String>,
    /// The text typed as `approval`, or the approver of a bulk action. The page's `approvals` tells which.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<String>,
    /// The action's `Idempotency-Key`. For an event changed by a bulk action, the bulk action's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The action.
    pub act: String,
    /// The object of the action.
    pub subject: String,
    /// The state before and after the action: a JSON object, as the exact text that was sealed.
    pub details: String,
    /// The row's hash in the audit chain, in hexadecimal.
    pub seal: String,
}

impl From<AuditRow> for AuditLine {
    fn from(row: AuditRow) -> Self {
        let entry = row.entry;
        Self {
            number: row.number,
            acted_at: timestamp::format(row.acted_at),
            operator: entry.operator,
            permission: entry.permission,
            reason_code: entry.reason_code,
            reason: entry.reason,
            reference: entry.reference,
            approval: entry.approval,
            command: entry.command,
            act: entry.act,
            subject: entry.subject,
            details: entry.details,
            seal: row.seal.to_hex(),
        }
    }
}

/// The details of a row whose action is `denied`.
#[derive(Debug, Deserialize)]
pub struct DeniedAction {
    /// The stored name of the action that was attempted.
    #[serde(rename = "act")]
    pub attempted: String,
    /// Why it was denied.
    pub why: String,
}

impl AuditLine {
    /// The request that was denied, if the row records a denial.
    pub fn denial(&self) -> Option<DeniedAction> {
        serde_json::from_str(&self.details).ok().filter(|_| self.act == "denied")
    }

    /// The action in words. A denial names what was attempted.
    pub fn title(&self) -> String {
        match self.denial() {
            Some(denial) => format!("{DENIED_PREFIX}{}", in_words(&denial.attempted)),
            None => in_words(&self.act),
        }
    }

    /// Converts it back for verification. Returns `None` if the timestamp or the seal is malformed.
    pub fn row(self) -> Option<AuditRow> {
        Some(AuditRow {
            number: self.number,
            acted_at: timestamp::parse(&self.acted_at)?,
            seal: Sha256Digest::from_hex(&self.seal).ok()?,
            entry: AuditEntry {
                operator: self.operator,
                permission: self.permission,
                reason_code: self.reason_code,
                reason: self.reason,
                reference: self.reference,
                approval: self.approval,
                command: self.command,
                act: self.act,
                subject: self.subject,
                details: self.details,
            },
        })
    }
}

impl AuditPage {
    /// The pause that a row is about, if its aggregate is known.
    pub fn pause(&self, row: &AuditLine) -> Option<&PauseLine> {
        self.aggregates.iter().find(|pause| pause.name == row.subject)
    }

    /// The approval of the row with this number.
    pub fn approval(&self, number: i64) -> Option<&Approval> {
        self.approvals.iter().find(|approval| approval.number == number)
    }
}
