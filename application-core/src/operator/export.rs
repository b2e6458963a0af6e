//! Exports the events of a bulk action, so that a skip need not lose them.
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
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for a bulk action that the principal may not see.
    pub async fn export_bulk(
        &self,
        who: &Principal,
        bulk: &CommandId,
        after: i64,
        id: &CommandId,
        why: Justification,
    ) -> Result<ExportPage, Denial> {
        let visible = self.bulk(who, bulk).await;
        let authorized = visible.and_then(|_| require(who, &[Permission::Payload]));
        self.audit_denial(who, ACTION, bulk.as_str(), authorized).await?;
        let context = why.of(who, Some(Permission::Payload));
        let mut entry = context.entry(ACTION, "", &json!({ "bulkId": bulk.as_str() }));
        entry.command = Some(id.to_string());
        Ok(self.store.export_bulk(bulk, after, &entry).await?)
    }
}
