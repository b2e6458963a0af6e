//! Writes a process's own entries to the audit log in the database. `worker` is the process's name.
//! A failure is logged, and does not undo the action.

use super::descriptor::Descriptor;
use crate::chain;
use domain_core::severity::code;
use outbound_persistence_postgres::PostgresStore;

/// Audits the digest of the settings, if it differs from the last one audited.
pub(crate) async fn settings(store: &PostgresStore, worker: &str, descriptor: &Descriptor) {
    write(store, worker, "use_profile", Some(descriptor.settings_digest())).await;
}

/// Audits a reload of secrets, addresses or destinations.
pub(super) async fn reload(store: &PostgresStore, worker: &str) {
    write(store, worker, "renew_secrets", None).await;
}

async fn write(store: &PostgresStore, worker: &str, action: &str, settings: Option<&str>) {
    if let Err(error) = store.audit_process(worker, action, settings).await {
        tracing::warn!(
            code = code::STORE_REFUSED,
            action,
            "could not write to the audit log; the action took effect without an entry: {}",
            chain(&error)
        );
    }
}
