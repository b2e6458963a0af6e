//! Exports the events that a bulk action has selected, so that an operator can save them before
//! skipping (abandoning) them.
//!
//! Invariant: each event is audited in the transaction that reads it.

use super::access::require;
use super::ports::export::ExportPage;
use super::{Denial, Justification, Operators, Principal};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;
use serde_json::json;

const ACTION: &str = "export_payload";

impl Operators {
    /// The selected events after a position. Those that were erased since the preview are left out.
    /// `id` identifies this request in the audit log.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for a bulk action that the principal may not see.
    pub async fn export_bulk(
        &self,
        principal: &Principal,
        bulk: &CommandId,
        after: i64,
        id: &CommandId,
        justification: Justification,
    ) -> Result<ExportPage, Denial> {
        let visible = self.bulk(principal, bulk).await;
        let authorized = visible.and_then(|_| require(principal, &[Permission::Payload]));
        self.audit_denial(principal, ACTION, bulk.as_str(), authorized).await?;
        let context = justification.of(principal, Some(Permission::Payload));
        // The store copies the entry for each event, with that event as its subject.
        let no_subject_yet = "";
        let mut entry = context.entry(ACTION, no_subject_yet, &json!({ "bulkId": bulk.as_str() }));
        entry.command = Some(id.to_string());
        Ok(self.store.export_bulk(bulk, after, &entry).await?)
    }
}
