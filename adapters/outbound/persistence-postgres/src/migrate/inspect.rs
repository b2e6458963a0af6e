//! Read-only checks of whether a server is supported and whether its schema needs `migrate`.

use super::citus::{HAS_CITUS, UNGUARDED, unguarded};
use super::source::{CATALOG_DIGEST, LATEST_VERSION, repeatable_digest};
use crate::PostgresStore;
use crate::columns::Rows;
use crate::store::Tx;
use application_core::health::Finding;
use application_core::store::StoreError;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, FromRow};

const OLDEST_MAJOR_VERSION: i32 = 16;

/// Properties of the server and database that `migrate` cannot change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Platform {
    /// Why the outbox cannot be installed here, with the remedy.
    pub unsupported: Option<String>,
    /// A limitation that is tolerated because the outbox already stores events here.
    pub warning: Option<String>,
    /// Whether commits are acknowledged before their WAL is flushed (`synchronous_commit = off`).
    pub asynchronous_commit: bool,
    /// The connections that the server, the database and the user's role allow, whichever is lowest.
    pub connection_limit: u32,
    /// The roles that an installed outbox lacks, because `migrate` could not create them.
    #[doc(hidden)]
    pub missing_roles: Vec<String>,
}

/// How much of the schema `countersign` is installed.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaPresence {
    /// The tables of events and of pending events exist.
    Present,
    /// The functions exist without those tables, which is what an ORM's schema tool leaves.
    TablesDropped,
    /// The database was never migrated, or the whole schema was dropped.
    Absent,
}

impl PostgresStore {
    /// Checks the server version, database encoding and commit mode.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn platform(&self) -> Result<Platform, StoreError> {
        // Outside a store transaction, whose planner settings old servers do not have.
        let mut connection = self.dedicated_connection().await?;
        let settings = "SELECT current_setting('server_version_num')::integer / 10000, \
                               current_setting('server_encoding'), current_setting('synchronous_commit') = 'off', \
                               EXISTS (SELECT FROM pg_class WHERE relnamespace = to_regnamespace('countersign') \
                                          AND relname = 'outbox_event' AND pg_relation_size(oid) > 0), \
                               least(current_setting('max_connections')::integer \
                                       - current_setting('superuser_reserved_connections')::integer, \
                                     (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user), \
                                     (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database()))";
        let read = async {
            let rows = super::query::run(&mut connection, settings).await?;
            let mut platform = check_platform(rows.first().ok_or(sqlx::Error::RowNotFound)?)?;
            let missing = format!(
                "{} AND EXISTS (SELECT FROM pg_class \
                                 WHERE relnamespace = to_regnamespace('countersign') AND relname = 'outbox_event')",
                super::roles::MISSING
            );
            platform.missing_roles = super::query::texts(&mut connection, &missing).await?;
            Ok::<_, sqlx::Error>(platform)
        };
        let platform = read.await.map_err(crate::errors::Fault::from)?;
        drop(sqlx::Connection::close(connection).await);
        Ok(platform)
    }

    /// Whether this release's migrations, or those of a later release, have all been applied, and no layout 1 outbox
    /// waits to be imported.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn is_migrated(&self) -> Result<bool, StoreError> {
        let reached = |version| {
            format!("EXISTS (SELECT FROM countersign.migration WHERE version >= {version})")
        };
        let installed = format!(
            "{} OR EXISTS (SELECT FROM countersign.installation WHERE source_digest = '{}')",
            reached(LATEST_VERSION + 1),
            repeatable_digest()
        );
        let imported = format!(
            "NOT EXISTS ({} AND coalesce(i.phase, '') NOT IN ('DONE', 'SKIPPED'))",
            super::layout1::DISCOVER
        );
        Ok(self.holds_true(&reached(LATEST_VERSION)).await?
            && self.holds_true(&installed).await?
            && self.holds_true(&imported).await?)
    }

    /// Whether the outbox's tables exist.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn schema_presence(&self) -> Result<SchemaPresence, StoreError> {
        Ok(self.inspect_schema().await?.0)
    }

    /// Whether the outbox's tables exist, and the finding for a missing Citus guard. Without Citus, that is one query.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn inspect_schema(&self) -> Result<(SchemaPresence, Option<Finding>), StoreError> {
        let query = format!(
            "SELECT 2 = (SELECT count(*) FROM pg_class WHERE relnamespace = to_regnamespace('countersign') \
                            AND relname IN ('outbox_event', 'outbox_waiting')), \
                    EXISTS (SELECT FROM pg_proc WHERE pronamespace = to_regnamespace('countersign') AND proname = 'partition_of'), \
                    {HAS_CITUS}"
        );
        let read = async |tx: Tx, rows: Vec<PgRow>| {
            tx.commit().await?;
            Rows(rows).one()
        };
        let (has_tables, has_functions, has_citus) = self.run_after(&query, read).await?;
        let presence = match (has_tables, has_functions) {
            (true, _) => SchemaPresence::Present,
            (false, true) => SchemaPresence::TablesDropped,
            (false, false) => SchemaPresence::Absent,
        };
        let is_unguarded = has_citus && self.holds_true(&format!("EXISTS ({UNGUARDED})")).await?;
        Ok((presence, is_unguarded.then(unguarded)))
    }

    /// Whether functions or privileges have changed since this release installed them.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn has_drifted(&self) -> Result<bool, StoreError> {
        self.holds_true(&format!(
            "EXISTS (SELECT FROM countersign.installation \
                      WHERE source_digest = '{}' AND catalog_digest <> ({CATALOG_DIGEST}))",
            repeatable_digest()
        ))
        .await
    }

    /// Checks for damage from a restore or upgrade, such as a sequence that is behind the stored events.
    ///
    /// # Errors
    /// [`StoreError::Refused`] names the damage. The relay sends nothing until `migrate` has repaired it.
    pub async fn check_consistency(&self) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            tx.simple("SELECT countersign.check_consistency()").await?;
            tx.commit().await
        })
        .await
    }

    pub(super) async fn holds_true(&self, condition: &str) -> Result<bool, StoreError> {
        let query = || sqlx::query(AssertSqlSafe(format!("SELECT WHERE {condition}")));
        Ok(!self.run_query(query).await?.is_empty())
    }
}

fn check_platform(row: &PgRow) -> sqlx::Result<Platform> {
    let (version, encoding, asynchronous_commit, has_events, connections): (i32, &str, _, _, i32) =
        FromRow::from_row(row)?;
    let mut platform = Platform {
        asynchronous_commit,
        connection_limit: connections.unsigned_abs(),
        ..Platform::default()
    };
    if version < OLDEST_MAJOR_VERSION {
        platform.unsupported = Some(format!(
            "PostgreSQL {version} is not supported; upgrade the server to PostgreSQL {OLDEST_MAJOR_VERSION} or later"
        ));
    } else if encoding != "UTF8" {
        let reason = Some(format!(
            "database encoding {encoding} is not supported, because appends with non-ASCII text can fail; use a \
             database created with ENCODING 'UTF8'"
        ));
        match has_events {
            true => platform.warning = reason,
            false => platform.unsupported = reason,
        }
    }
    Ok(platform)
}
