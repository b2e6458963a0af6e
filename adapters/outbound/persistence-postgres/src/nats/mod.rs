//! Stores each NATS operation as a summary row and a log of entries, which executors on several
//! machines can share. An operation is one run of a request or a pipeline that a NATS contract
//! declares, and is independent of the outbox. `nats_core::ports` explains the fields.
//!
//! `closure_digest` identifies the operation's contract, `revision` counts its commits, and
//! `due_ms` is when it next needs an executor. An operation is *unsettled* while that is not null.
//! Times are in Unix milliseconds.
//!
//! Invariant: the operation's row is written first. Its lock orders the entries, and its revision
//! decides which of two concurrent commits is saved.

use crate::PostgresStore;
use crate::columns::Columns;
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::store::StoreError;
use nats_core::ports::{Commit, Committed, InteractionStore, ListFilter, Loaded, Summary};

/// The database's time, as a subquery, so that it is evaluated once and can bound an index scan.
macro_rules! now_ms {
    () => {
        "(SELECT floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint)"
    };
}

const INSERT: &str = "
    INSERT INTO countersign.interaction_operation
           (operation_id, invocation, name, closure_digest, state, revision, created_ms, updated_ms, due_ms)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9) ON CONFLICT DO NOTHING";

/// The invocation is the id that the operation's messages carry, and no two operations share one.
/// If another transaction takes it concurrently, the unique index makes this one repeat.
const UPDATE: &str = "
    UPDATE countersign.interaction_operation
       SET invocation = $2, name = $3, closure_digest = $4, state = $5, revision = $6,
           created_ms = $7, updated_ms = $8, due_ms = $9
     WHERE operation_id = $1 AND revision = $6 - 1
       AND NOT EXISTS (SELECT FROM countersign.interaction_operation WHERE invocation = $2 AND operation_id <> $1)";

#[async_trait::async_trait]
impl InteractionStore for PostgresStore {
    /// The time, the operation's revision, and its entries after the revision `after`. The query
    /// returns a row even without an operation, whose revision is then 0.
    async fn load(&self, id: &str, after: u64) -> Result<Loaded, StoreError> {
        self.require_no_copy().await?;
        self.run(async |mut tx| {
            let load = sqlx::query(concat!(
                "SELECT ",
                now_ms!(),
                ", coalesce(o.revision, 0), e.entry
                   FROM (SELECT) one
                   LEFT JOIN countersign.interaction_operation o ON o.operation_id = $1
                   LEFT JOIN countersign.interaction_entry e ON e.operation_id = $1 \
                   AND e.revision > $2
                  ORDER BY e.revision"
            ));
            let rows = tx.fetch(load.bind(id).bind(signed(after))).await?;
            tx.rollback().await?;

            let (now_ms, revision): (i64, i64) = rows.one()?;
            let entries = rows.all::<(i64, i64, Option<_>)>()?.into_iter();
            Ok(Loaded {
                now_ms: now_ms.unsigned_abs(),
                revision: revision.unsigned_abs(),
                entries: entries.filter_map(|(.., entry)| entry).collect(),
            })
        })
        .await
    }

    async fn commit(&self, commit: &Commit) -> Result<Committed, StoreError> {
        self.require_service().await?;
        self.run(async |mut tx| {
            let row = &commit.summary;
            let revision = signed(commit.expected) + 1;
            let write = sqlx::query(if commit.expected == 0 { INSERT } else { UPDATE })
                .bind(&row.id)
                .bind(&commit.invocation)
                .bind(&row.name)
                .bind(&row.closure_digest)
                .bind(&row.state)
                .bind(revision)
                .bind(signed(row.created_ms))
                .bind(signed(row.updated_ms))
                .bind(row.due_ms.map(signed));
            if tx.execute(write).await? == 0 {
                return tx.rollback().await.map(|()| Committed::Conflict);
            }

            // A snapshot entry replaces all earlier ones.
            if commit.snapshot && commit.expected > 0 {
                let delete = sqlx::query(
                    "DELETE FROM countersign.interaction_entry WHERE operation_id = $1",
                );
                tx.execute(delete.bind(&row.id)).await?;
            }

            let append = sqlx::query(
                "INSERT INTO countersign.interaction_entry (operation_id, revision, entry) \
                 VALUES ($1, $2, $3)",
            );
            tx.execute(append.bind(&row.id).bind(revision).bind(&commit.entry)).await?;
            tx.commit().await.map(|()| Committed::Saved)
        })
        .await
    }

    /// The ids of due operations. Each is postponed, so that other executors do not take it too.
    async fn take_due(
        &self,
        closure_digest: &str,
        limit: u32,
        postpone_ms: u64,
    ) -> Result<Vec<String>, StoreError> {
        self.require_service().await?;
        self.run(async |tx| {
            let take = sqlx::query(concat!(
                "WITH due AS (
                     SELECT operation_id, due_ms FROM countersign.interaction_operation
                      WHERE closure_digest = $1 AND due_ms <= ",
                now_ms!(),
                "
                      ORDER BY due_ms LIMIT $2 FOR NO KEY UPDATE SKIP LOCKED
                 ), postponed AS (
                     UPDATE countersign.interaction_operation o SET due_ms = ",
                now_ms!(),
                " + $3
                       FROM due WHERE o.operation_id = due.operation_id
                 )
                 SELECT operation_id FROM due ORDER BY due_ms"
            ));
            let take = take.bind(closure_digest).bind(i64::from(limit));
            tx.fetch_and_commit(take.bind(signed(postpone_ms))).await?.scalars()
        })
        .await
    }

    async fn list(&self, filter: &ListFilter) -> Result<Vec<Summary>, StoreError> {
        macro_rules! list {
            ($source:literal) => {
                concat!(
                    "WITH source AS ", $source, "
                     SELECT operation_id, name, closure_digest, state, created_ms, updated_ms, due_ms FROM source
                      WHERE (created_ms, operation_id) < ($1, $2) AND name <> '' AND ($3::text IS NULL OR state = $3)
                      ORDER BY created_ms DESC, operation_id DESC LIMIT $4"
                )
            };
        }

        // Few operations are unsettled, and they have an index of their own.
        let sql = if filter.unsettled {
            list!(
                "MATERIALIZED (SELECT * FROM countersign.interaction_operation WHERE due_ms IS NOT NULL)"
            )
        } else {
            list!("(SELECT * FROM countersign.interaction_operation)")
        };

        self.run(async |mut tx| {
            let (created_ms, id) = filter.after.clone().unwrap_or((u64::MAX, String::new()));
            let list = sqlx::query(sql)
                .bind(signed(created_ms))
                .bind(id)
                .bind(&filter.state)
                .bind(i64::from(filter.limit));
            let rows = tx.fetch(list).await?;
            tx.rollback().await?;
            rows.each(summary)
        })
        .await
    }

    async fn purge(&self, age_ms: u64, limit: u32) -> Result<u64, StoreError> {
        self.run(async |mut tx| {
            let purge = sqlx::query(concat!(
                "DELETE FROM countersign.interaction_operation WHERE operation_id = ANY (ARRAY(
                     SELECT operation_id FROM countersign.interaction_operation
                      WHERE due_ms IS NULL AND updated_ms <= ",
                now_ms!(),
                " - $1
                      LIMIT $2 FOR UPDATE SKIP LOCKED))"
            ));
            let purged = tx.execute(purge.bind(signed(age_ms)).bind(i64::from(limit))).await?;
            tx.commit().await.map(|()| purged)
        })
        .await
    }
}

fn summary(row: Columns<'_>) -> Decoded<Summary> {
    Ok(Summary {
        id: row.get("operation_id")?,
        name: row.get("name")?,
        closure_digest: row.get("closure_digest")?,
        state: row.get("state")?,
        created_ms: row.count("created_ms")?,
        updated_ms: row.count("updated_ms")?,
        due_ms: row.get::<Option<i64>>("due_ms")?.map(i64::unsigned_abs),
    })
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
