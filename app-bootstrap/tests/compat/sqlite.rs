//! A released SQLite database and its journal open with every row, and their pending work
//! completes.
//!
//! `record/` wrote the fixtures. An event's id is its aggregate, named after the state that the
//! release left it in, and a sequence number: `failed-2` is parked behind `failed-1`. The events
//! `portfolio-N` come from `countersign demo`, which relays from this database to a journal file.

use crate::release::{copy_directory, oldest_and_newest, releases, run};
use crate::service::{countersign, dispose, documents, embedded_api, export_audit};
use inbound_operator_http::api::BASE;
use outbound_persistence_sqlite::SqliteStore;
use serde_json::{Value, json};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};
use std::path::Path;
use std::sync::Arc;

/// Statements that move timestamps forward by the fixture's age.
/// Sealed and append-only rows keep theirs.
const REDATE: &str = "
    SELECT format('UPDATE %s SET %s = %s + %d WHERE %s > 0', t.name, c.name, c.name,
                  (SELECT now - max(created_at) FROM outbox_clock, outbox_event), c.name)
      FROM sqlite_schema t, pragma_table_info(t.name) c
     WHERE t.type = 'table' AND t.name GLOB '*box_*' AND t.name <> 'outbox_audit'
       AND (c.name GLOB '*_at' OR c.name GLOB '*since')";
/// One query per table, which renders the columns that exist now.
const ROW_QUERIES: &str = "
    SELECT format('SELECT %Q || %s FROM %s', t.name || ' ', group_concat(format('quote(\"%w\")', c.name), ' || '','' || '), t.name)
      FROM sqlite_schema t, pragma_table_info(t.name) c WHERE t.type = 'table' GROUP BY t.name";

#[tokio::test(flavor = "multi_thread")]
async fn released_database_migrates_whole_and_resumes() {
    for release in oldest_and_newest(releases()) {
        let scratch = tempfile::tempdir().unwrap();
        let (directory, file) = (scratch.path(), scratch.path().join("countersign.db"));
        copy_directory(&release.fixtures().join("sqlite"), directory);
        let mut database = connect(&file).await;

        // Without this, old events would have expired. `column` also runs statements without rows.
        let redate = column(&mut database, REDATE).await.join(";");
        column(&mut database, &redate).await;

        // Opening the store migrates it, which must keep every row.
        let rows = column(&mut database, ROW_QUERIES).await.join(" UNION ALL ");
        let mut lost = column(&mut database, &rows).await;
        let store = Arc::new(SqliteStore::open(&file).await.unwrap());
        let after = column(&mut database, &rows).await;
        lost.retain(|row| !after.contains(row));
        assert!(lost.is_empty(), "rows of {} lost or changed: {lost:#?}", release.commit);

        // The events, and the inbox's one held record, are as the release left them.
        let api = embedded_api(&store);
        for (id, state) in [
            ("portfolio-0001", "DELIVERY_RECORDED"),
            ("failed-1", "EXHAUSTED"),
            ("failed-2", "READY"),
            ("held-1", "HOLD"),
            ("pending-1", "READY"),
        ] {
            let event: Value = api.see(&format!("{BASE}/outbox/{id}")).await.unwrap();
            assert_eq!(event["state"], state, "{id}");
        }

        let held: Value = api.see(&format!("{BASE}/inbox")).await.unwrap();
        assert_eq!(held["records"][0]["trouble"], "UNREADABLE: not JSON", "{held}");

        // Requeue the two failed events, append a new one, and let the demo deliver them all.
        for id in ["failed-1", "held-1"] {
            dispose(&store, id, "REMEDIATE_AND_REQUEUE").await;
        }

        append(&file, &["pending-3"]).await;
        // The demo reads the whole journal again, so an inbox that forgot an event would apply it
        // twice.
        let account = &documents(directory, "demo --data-dir .")[0];

        // The demo's 12 events, the six that the recorder added, and `pending-3`.
        assert_eq!(["committed", "recorded", "applied"].map(|count| &account[count]), [19; 3]);

        // The release's queue of session commands continues, and so does the audit log's hash
        // chain.
        crate::commands::resume(&*store).await;
        std::fs::write(directory.join("new.jsonl"), export_audit(&store).await).unwrap();
        run(&mut countersign(directory, "audit verify audit.jsonl new.jsonl"));
    }
}

pub(crate) async fn connect(file: &Path) -> SqliteConnection {
    SqliteConnection::connect_with(&SqliteConnectOptions::new().filename(file)).await.unwrap()
}

/// Commits a work log and its event for each `AGGREGATE-NUMBER`.
pub(crate) async fn append(file: &Path, ids: &[&str]) {
    let business = portfolio::Business::in_file(file).await.unwrap();
    for id in ids {
        let line = json!({
            "kind": "reserve-work-log", "eventId": id, "workLogId": id.split('-').next(), "title": id, "minutes": 5,
            "occurredAt": "2026-07-28T05:10:30Z", "correlationId": "compatibility",
        });
        business.execute(&portfolio::Command::parse(&line.to_string()).unwrap()).await.unwrap();
    }
}

pub(crate) async fn column(database: &mut SqliteConnection, sql: &str) -> Vec<String> {
    sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(database).await.unwrap()
}
