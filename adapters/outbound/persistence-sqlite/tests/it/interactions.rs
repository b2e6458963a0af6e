//! SQLite passes the conformance suite for storing NATS operations, and several executors can
//! create its file at once.

use outbound_persistence_sqlite::{SqliteInteractions, SqliteStore};

#[tokio::test]
async fn passes_the_conformance_suite_in_a_file_shared_with_an_outbox() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("operations.db");
    let store = SqliteInteractions::open(&file).await.unwrap();
    SqliteStore::open(&file).await.unwrap();
    nats_conformance::check_store(&store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn several_executors_can_create_the_file_at_once() {
    for _ in 0..40 {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("operations.db");
        for opened in
            futures_util::future::join_all((0..4).map(|_| SqliteInteractions::open(&file))).await
        {
            opened.unwrap().close().await;
        }
    }
}
