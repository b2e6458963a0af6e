//! What an event carries, for whoever says why.
//!
//! Invariant: no payload leaves the store but in a transaction that writes down who reads it, each time.

use super::{Denial, Justification, Operators, Principal};
use crate::operator::ports::EventDetails;
use domain_core::envelope::Envelope;
use domain_core::identity::{CommandId, EventId};
use domain_core::permission::Permission;
use serde_json::json;

/// What the audit calls it.
const ACT: &str = "read_payload";

impl Operators {
    /// An event with its payload, exactly as its writer serialized it. The audit names the id of the request.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for an event that the principal may not see.
    pub async fn payload(
        &self,
        who: &Principal,
        event_id: &EventId,
        id: &CommandId,
        why: Justification,
    ) -> Result<(EventDetails, String), Denial> {
        let needed = Permission::Payload;
        let seen = self.seen(who, event_id).await;
        let seen = seen.and_then(|story| match who.may(needed) {
            true => Ok(story),
            false => Err(Denial::Missing(needed)),
        });
        let story = self.audit_denial(who, ACT, event_id.as_str(), seen).await?;
        let details = json!({ "sensitivity": story.sensitivity });
        let act = why.of(who, Some(needed));
        let mut entry = act.entry(ACT, event_id.as_str(), &details);
        entry.command = Some(id.to_string());
        let document = self.store.document(event_id, &entry).await?;
        let document = document.ok_or(Denial::Unknown)?;
        let document = String::from_utf8_lossy(&document);
        // Of a damaged document everything is shown: nobody knows where its payload begins.
        let payload = Envelope::read(&document).map_or(&*document, |envelope| envelope.payload);
        Ok((story, payload.to_owned()))
    }
}
