//! Stores each NATS operation as a summary row and a log of entries, in a SQLite file that local
//! processes can share.
//!
//! Each commit adds one entry and increments the operation's *revision*, and fails if that is not
//! the expected one. A *snapshot* entry replaces the earlier ones. `closure_digest` identifies the
//! operation's contract, and `due_ms` is when it next needs work, or null once it is settled.

use crate::errors::{Fault, Result};
use crate::store::{SqliteStore, commit};
use application_core::store::StoreError;
use nats_core::ports::{Commit, Committed, InteractionStore, ListFilter, Loaded, Summary};
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;
use std::path::Path;
use std::sync::Arc;

/// These tables have their own migration history, so the file needs no outbox.
const HISTORY: &str = "interaction_migration";
const MIGRATIONS: [(&str, &str); 1] =
    [("operations", include_str!("../migrations/interactions/0001_operations.sql"))];

macro_rules! now_ms {
    () => {
        "CAST(unixepoch('subsec') * 1000 AS INTEGER)"
    };
}

/// The operation store in one file. Clones share its connections.
#[derive(Debug, Clone)]
pub struct SqliteInteractions {
    file: SqliteStore,
    /// Queues this process's writers. SQLite's own busy handler would make them sleep and retry.
    writer: Arc<tokio::sync::Mutex<()>>,
}

impl SqliteInteractions {
    /// Opens the file, and creates it and its tables if needed.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        let file = SqliteStore::open_migrated(path.as_ref(), HISTORY, &MIGRATIONS, |_| ()).await?;
        Ok(Self { file, writer: Arc::default() })
    }

    /// Closes its connections.
    pub async fn close(&self) {
        self.file.close().await;
    }

    /// Reads the database's time, the operation's revision, and its entries after revision `after`.
    /// The outer joins give one row even for an unknown operation, whose revision is 0.
    async fn read(&self, id: &str, after: u64) -> Result<Loaded> {
        let query = sqlx::query(concat!(
            "SELECT ",
            now_ms!(),
            ", coalesce(o.revision, 0), e.entry
               FROM (SELECT 1)
               LEFT JOIN interaction_operation o ON o.operation_id = ?1
               LEFT JOIN interaction_entry e ON e.operation_id = ?1 AND e.revision > ?2
              ORDER BY e.revision"
        ));
        let rows = query.bind(id).bind(signed(after)).fetch_all(self.file.reads()).await?;
        let first = rows.first().ok_or(sqlx::Error::RowNotFound)?;
        let entries = rows.iter().filter_map(|row| row.try_get(2).transpose());

        Ok(Loaded {
            now_ms: first.try_get(0)?,
            revision: first.try_get(1)?,
            entries: entries.collect::<Result<_, _>>()?,
        })
    }

    async fn write(&self, change: &Commit) -> Result<Committed> {
        let row = &change.summary;
        let revision = signed(change.expected) + 1;

        let upsert = if change.expected == 0 {
            "INSERT INTO interaction_operation
                    (operation_id, invocation, name, closure_digest, state, revision, created_ms, updated_ms, due_ms)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9) ON CONFLICT DO NOTHING"
        } else {
            "UPDATE OR IGNORE interaction_operation
                SET invocation = ?2, name = ?3, closure_digest = ?4, state = ?5, revision = ?6,
                    created_ms = ?7, updated_ms = ?8, due_ms = ?9
              WHERE operation_id = ?1 AND revision = ?6 - 1"
        };
        let upsert = sqlx::query(upsert)
            .bind(&row.id)
            .bind(&change.invocation)
            .bind(&row.name)
            .bind(&row.closure_digest)
            .bind(&row.state)
            .bind(revision)
            .bind(signed(row.created_ms))
            .bind(signed(row.updated_ms))
            .bind(row.due_ms.map(signed));

        let _writer = self.writer.lock().await;
        let mut tx = self.file.begin().await?;
        if upsert.execute(&mut *tx).await?.rows_affected() == 0 {
            tx.rollback().await?;
            return Ok(Committed::Conflict);
        }

        if change.snapshot && change.expected > 0 {
            let delete = sqlx::query("DELETE FROM interaction_entry WHERE operation_id = ?1");
            delete.bind(&row.id).execute(&mut *tx).await?;
        }

        let append = sqlx::query(
            "INSERT INTO interaction_entry (operation_id, revision, entry) VALUES (?1, ?2, ?3)",
        );
        append.bind(&row.id).bind(revision).bind(&change.entry).execute(&mut *tx).await?;
        commit(tx).await?;
        Ok(Committed::Saved)
    }

    /// Returns the operations that are due, and postpones them so that no other process takes them.
    async fn postpone_due(
        &self,
        closure_digest: &str,
        limit: u32,
        postpone_ms: u64,
    ) -> Result<Vec<String>> {
        let due = || {
            let select = concat!(
                "SELECT operation_id FROM interaction_operation
                  WHERE closure_digest = ?1 AND due_ms <= ",
                now_ms!(),
                " ORDER BY due_ms LIMIT ?2"
            );
            sqlx::query_scalar::<_, String>(select).bind(closure_digest).bind(limit)
        };

        // An idle poll does not take the write lock.
        if due().fetch_optional(self.file.reads()).await?.is_none() {
            return Ok(Vec::new());
        }

        let _writer = self.writer.lock().await;
        let mut tx = self.file.begin().await?;
        let ids = due().fetch_all(&mut *tx).await?;
        let postpone = sqlx::query(concat!(
            "UPDATE interaction_operation SET due_ms = ",
            now_ms!(),
            " + ?2
              WHERE operation_id IN (SELECT value FROM json_each(?1))"
        ))
        .bind(serde_json::json!(ids).to_string())
        .bind(signed(postpone_ms));
        postpone.execute(&mut *tx).await?;
        commit(tx).await?;
        Ok(ids)
    }
}

#[async_trait::async_trait]
impl InteractionStore for SqliteInteractions {
    async fn load(&self, id: &str, after: u64) -> Result<Loaded, StoreError> {
        Ok(self.read(id, after).await?)
    }

    async fn commit(&self, commit: &Commit) -> Result<Committed, StoreError> {
        Ok(self.write(commit).await?)
    }

    async fn take_due(
        &self,
        closure_digest: &str,
        limit: u32,
        postpone_ms: u64,
    ) -> Result<Vec<String>, StoreError> {
        Ok(self.postpone_due(closure_digest, limit, postpone_ms).await?)
    }

    async fn list(&self, filter: &ListFilter) -> Result<Vec<Summary>, StoreError> {
        let (created_ms, id) = filter.after.clone().unwrap_or((u64::MAX, String::new()));
        let list = sqlx::query(
            "SELECT operation_id, name, closure_digest, state, created_ms, updated_ms, due_ms
               FROM interaction_operation
              WHERE (created_ms, operation_id) < (?1, ?2) AND name <> ''
                AND (?3 IS NULL OR state = ?3) AND (NOT ?4 OR due_ms IS NOT NULL)
              ORDER BY created_ms DESC, operation_id DESC LIMIT ?5",
        );
        let list = list
            .bind(signed(created_ms))
            .bind(id)
            .bind(&filter.state)
            .bind(filter.unsettled)
            .bind(filter.limit);
        let rows = list.try_map(summary).fetch_all(self.file.reads()).await;
        Ok(rows.map_err(Fault::from)?)
    }

    async fn purge(&self, age_ms: u64, limit: u32) -> Result<u64, StoreError> {
        let purge = sqlx::query(concat!(
            "DELETE FROM interaction_operation WHERE operation_id IN (
                 SELECT operation_id FROM interaction_operation
                  WHERE due_ms IS NULL AND updated_ms <= ",
            now_ms!(),
            " - ?1 LIMIT ?2)"
        ));
        let _writer = self.writer.lock().await;
        let done = purge.bind(signed(age_ms)).bind(limit).execute(self.file.reads()).await;
        Ok(done.map_err(Fault::from)?.rows_affected())
    }
}

fn summary(row: SqliteRow) -> sqlx::Result<Summary> {
    Ok(Summary {
        id: row.try_get("operation_id")?,
        name: row.try_get("name")?,
        closure_digest: row.try_get("closure_digest")?,
        state: row.try_get("state")?,
        created_ms: row.try_get("created_ms")?,
        updated_ms: row.try_get("updated_ms")?,
        due_ms: row.try_get("due_ms")?,
    })
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
