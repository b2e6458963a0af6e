//! SQLite cannot export a bulk action's events, and must not appear to have exported none.

use application_core::operator::ports::OperatorStore as _;
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use outbound_persistence_sqlite::SqliteStore;

#[tokio::test]
async fn a_bulk_export_fails_instead_of_exporting_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(&folder.path().join("outbox.db")).await.unwrap();

    let result = store.export_bulk(&"bulk-1".parse().unwrap(), 0, &AuditEntry::default()).await;
    assert!(matches!(
        result,
        Err(StoreError::Refused { what, unready: false }) if what.contains("cannot export")
    ));
}
