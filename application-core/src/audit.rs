//! The audit entries of operator actions, which several features write.

use domain_core::audit::AuditEntry;
use domain_core::identity::{ActReference, OperatorId, ReasonCode, ReasonText};
use serde_json::{Value, json};

/// The operator behind an action, and the reason.
/// The caller has authenticated and authorized the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionContext {
    /// The principal.
    pub operator: OperatorId,
    /// The permission that allowed it.
    pub permission: &'static str,
    /// The deployment's code for the reason.
    pub reason_code: ReasonCode,
    /// The reason as free text.
    pub reason: ReasonText,
    /// The incident or change it belongs to.
    pub reference: ActReference,
    /// The approval reference that a destructive action needs.
    pub approval: Option<ActReference>,
}

impl ActionContext {
    /// An audit entry. If `details` has an event id, that replaces `subject`, so that the event's
    /// history includes it.
    pub fn entry(&self, action: &str, subject: &str, details: &Value) -> AuditEntry {
        let subject = details["eventId"].as_str().unwrap_or(subject);
        AuditEntry {
            operator: self.operator.to_string(),
            permission: Some(self.permission.to_owned()),
            reason_code: Some(self.reason_code.to_string()),
            reason: Some(self.reason.to_string()),
            reference: Some(self.reference.to_string()),
            approval: self.approval.as_ref().map(ToString::to_string),
            command: None,
            act: action.to_owned(),
            subject: subject.to_owned(),
            details: details.to_string(),
        }
    }
}

/// The entry for a request that was denied.
pub(crate) fn denial_entry(
    operator: &OperatorId,
    action: &str,
    subject: &str,
    reason: &str,
) -> AuditEntry {
    AuditEntry {
        operator: operator.to_string(),
        act: "denied".to_owned(),
        subject: subject.to_owned(),
        details: json!({ "act": action, "why": reason }).to_string(),
        ..AuditEntry::default()
    }
}

/// The entry for a step that was refused because the same person, named `earlier` then, took the
/// step before it.
pub(crate) fn self_approval_entry(
    operator: &OperatorId,
    action: &str,
    subject: &str,
    earlier: &str,
) -> AuditEntry {
    let reason = format!("self-approval: the same person as {earlier}");
    denial_entry(operator, action, subject, &reason)
}
