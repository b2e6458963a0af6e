//! Audited access to the payloads in events' envelopes.
//!
//! Invariant: every read of a payload is audited in the transaction that reads it.

use super::{Denial, Justification, Operators, Principal};
use crate::operator::ports::EventDetails;
use crate::operator::ports::scheduled::ScheduledEvent;
use domain_core::audit::AuditEntry;
use domain_core::envelope::Envelope;
use domain_core::identity::{CommandId, EventId};
use domain_core::permission::Permission;
use serde_json::{Value, json};

/// The action's name in the audit log.
const ACTION: &str = "read_payload";

impl Operators {
    /// Returns an event with its payload, exactly as the writer serialized it.
    /// The audit entry has the request id `id`. A denial is audited too.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for an event that the principal may not see.
    pub async fn payload(
        &self,
        principal: &Principal,
        event_id: &EventId,
        id: &CommandId,
        justification: Justification,
    ) -> Result<(EventDetails, String), Denial> {
        let visible_event = self.seen(principal, event_id).await;
        let authorized = require_payload_permission(principal, visible_event);
        let event = self.audit_denial(principal, ACTION, event_id.as_str(), authorized).await?;
        let details = json!({ "sensitivity": event.sensitivity });
        let entry = audit_entry(principal, event_id, id, justification, &details);
        let document = self.store.document(event_id, &entry).await?;
        Ok((event, payload_of(&document.ok_or(Denial::Unknown)?)))
    }

    /// Like [`Self::payload`], for an event that has not entered the outbox yet.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for an event that the principal may not see.
    pub async fn scheduled_payload(
        &self,
        principal: &Principal,
        event_id: &EventId,
        id: &CommandId,
        justification: Justification,
    ) -> Result<(ScheduledEvent, String), Denial> {
        let authorized =
            require_payload_permission(principal, self.scheduled_event(principal, event_id).await);
        let event = self.audit_denial(principal, ACTION, event_id.as_str(), authorized).await?;
        let details = json!({ "sensitivity": event.sensitivity, "scheduled": true });
        let entry = audit_entry(principal, event_id, id, justification, &details);
        let schedule = self.schedule.as_deref().ok_or(Denial::Unknown)?;
        let document = schedule.envelope(event_id, &entry).await?;
        Ok((event, payload_of(&document.ok_or(Denial::Unknown)?)))
    }
}

/// Requires the payload permission, but reveals that only for an event that the principal may see.
fn require_payload_permission<T>(
    principal: &Principal,
    lookup: Result<T, Denial>,
) -> Result<T, Denial> {
    lookup.and_then(|event| {
        if principal.may(Permission::Payload) {
            Ok(event)
        } else {
            Err(Denial::Missing(Permission::Payload))
        }
    })
}

fn audit_entry(
    principal: &Principal,
    event_id: &EventId,
    id: &CommandId,
    justification: Justification,
    details: &Value,
) -> AuditEntry {
    let context = justification.of(principal, Some(Permission::Payload));
    let mut entry = context.entry(ACTION, event_id.as_str(), details);
    entry.command = Some(id.to_string());
    entry
}

/// A corrupt envelope is returned whole, because its payload cannot be located.
fn payload_of(document: &[u8]) -> String {
    let document = String::from_utf8_lossy(document);
    let payload = Envelope::read(&document).map_or(&*document, |envelope| envelope.payload);
    payload.to_owned()
}
