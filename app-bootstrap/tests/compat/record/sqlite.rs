//! Records a release's SQLite fixture, which later builds must migrate and resume. It leaves
//! delivered, failed, held, parked and pending events, two session commands and a held inbox
//! record.

use crate::interface::Interface;
use crate::service::{dispose, documents, export_audit};
use crate::sqlite::{append, connect};
use application_core::inbox::ports::{Consumer, Headers, Inbox as _, Record};
use domain_core::identity::ConsumerId;
use domain_core::inbox::{Trouble, TroubleClass};
use outbound_persistence_sqlite::SqliteStore;
use std::fs;
use std::path::Path;
use std::sync::Arc;

/// Runs `countersign demo`, which embeds a relay that publishes from SQLite to a journal file. Adds
/// the commands' JSON fields to `interface`, and writes the fixture to `output`.
pub(super) async fn record(output: &Path, interface: &mut Interface) {
    let scratch = tempfile::tempdir().unwrap();
    let (directory, file) = (scratch.path(), scratch.path().join("countersign.db"));
    interface.add_json("demo", &documents(directory, "demo --data-dir ."));
    for command in ["verify", "head", "stats", "dump"] {
        let command = format!("journal {command} events.journal");
        interface.add_json(&command, &documents(directory, &command));
    }

    append(&file, &["failed-1", "failed-2", "held-1", "held-2"]).await;
    // The relay gives up on an event after three quarters of its requeue horizon.
    let age = "UPDATE outbox_event AS e SET created_at = created_at - c.requeue_horizon * 4 / 5 \
               FROM outbox_contract c WHERE c.contract_id = e.contract_id AND event_id = 'failed-1'";
    let mut database = connect(&file).await;
    sqlx::query(age).execute(&mut database).await.unwrap();

    let store = Arc::new(SqliteStore::open(&file).await.unwrap());
    dispose(&store, "held-1", "HOLD").await;

    // The demo's own 12 events are delivered. `failed-1` is exhausted, `held-1` is held, and
    // `failed-2` and `held-2` are parked behind them.
    let account = &documents(directory, "demo --data-dir .")[0];
    assert_eq!(
        ["recorded", "exhausted", "held", "waiting"].map(|count| &account[count]),
        [12, 1, 1, 2]
    );

    append(&file, &["pending-1", "pending-2"]).await;
    crate::commands::admit(&*store).await;

    // A record that a consumer holds because it cannot be parsed. Its offset is arbitrary.
    let consumer = Consumer { id: ConsumerId::parse("billing").unwrap(), effect_generation: 0 };
    let record = Record {
        topic: "journal".into(),
        partition: 0,
        offset: 99,
        key: None,
        value: b"not JSON".to_vec(),
        headers: Headers::default(),
        timestamp: None,
    };

    let max_stored = 10;
    let inbox = store.inbox(consumer, portfolio::effect_in_file(), max_stored);
    inbox.hold(&record, &Trouble::new(TroubleClass::Unreadable, "not JSON")).await.unwrap();

    fs::create_dir(output).unwrap();
    fs::write(output.join("audit.jsonl"), export_audit(&store).await).unwrap();
    store.close().await;
    sqlx::query("PRAGMA wal_checkpoint(TRUNCATE)").execute(&mut database).await.unwrap();
    for name in ["countersign.db", "events.journal"] {
        fs::copy(directory.join(name), output.join(name)).unwrap();
    }
}
