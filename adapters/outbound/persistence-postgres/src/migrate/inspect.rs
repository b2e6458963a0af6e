//! Read-only checks of whether a server is supported and whether its schema needs `migrate`.

use super::citus::{HAS_CITUS, UNGUARDED, unguarded};
use super::connection::Connection;
use super::source::{CATALOG_DIGEST, LATEST_VERSION, repeatable_digest};
use crate::PostgresStore;
use crate::columns::{Rows, from_row};
use crate::errors::Fault;
use crate::store::Tx;
use application_core::health::Finding;
use application_core::store::StoreError;
use sqlx::AssertSqlSafe;
use sqlx::postgres::PgRow;

const OLDEST_MAJOR_VERSION: i32 = 16;

const EVENT_TABLE: &str = "SELECT FROM pg_class \
     WHERE relnamespace = to_regnamespace('countersign') AND relname = 'outbox_event'";

/// Properties of the server and database that `migrate` cannot change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Platform {
    /// Why the outbox cannot be installed here, with the remedy.
    pub unsupported: Option<String>,
    /// A limitation that is tolerated because the outbox already stores events here.
    pub warning: Option<String>,
    /// Whether commits are acknowledged before their WAL is flushed (`synchronous_commit = off`).
    pub asynchronous_commit: bool,
    /// The connections that the server, the database and the user's role allow, whichever is
    /// lowest.
    pub connection_limit: u32,
    /// The roles that an installed outbox lacks, because `migrate` could not create them.
    pub missing_roles: Vec<String>,
}

/// How much of the schema `countersign` is installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaPresence {
    /// The tables of events and of pending events exist.
    Present,
    /// The functions exist without those tables, which is what an ORM's schema tool leaves.
    TablesDropped,
    /// The database was never migrated, or the whole schema was dropped.
    Absent,
}

/// The conditions of the schema that a running process watches.
#[derive(Debug)]
pub struct SchemaInspection {
    /// Whether the outbox's tables exist.
    pub presence: SchemaPresence,
    /// The problem to report if Citus is installed, but not the triggers that make it commit an
    /// event atomically with a write to a distributed table.
    pub citus_finding: Option<Finding>,
}

impl PostgresStore {
    /// Checks the server version, database encoding and commit mode.
    pub async fn platform(&self) -> Result<Platform, StoreError> {
        // Outside a store transaction, whose planner settings old servers do not have.
        let mut connection = Connection::open(self).await?;
        let platform = read_platform(&mut connection).await.map_err(Fault::from)?;
        connection.close().await;
        Ok(platform)
    }

    /// Whether this release's migrations, or those of a later release, have all been applied, and
    /// no layout 1 outbox (the tables of the first prototype) waits to be imported.
    pub async fn is_migrated(&self) -> Result<bool, StoreError> {
        let reached = |version| {
            format!("EXISTS (SELECT FROM countersign.migration WHERE version >= {version})")
        };
        // The functions are current if their digest is this release's, or a later release owns
        // them.
        let installed = format!(
            "{} OR EXISTS (SELECT FROM countersign.installation WHERE source_digest = '{}')",
            reached(LATEST_VERSION + 1),
            repeatable_digest()
        );

        // `DISCOVER` selects the schemas with layout 1, and joins their import's progress as `i`.
        let imported = format!(
            "NOT EXISTS ({} AND coalesce(i.phase, '') NOT IN ('DONE', 'SKIPPED'))",
            super::layout1::DISCOVER
        );
        Ok(self.holds_true(&reached(LATEST_VERSION)).await?
            && self.holds_true(&installed).await?
            && self.holds_true(&imported).await?)
    }

    /// Whether the outbox's tables exist.
    #[doc(hidden)]
    pub async fn schema_presence(&self) -> Result<SchemaPresence, StoreError> {
        Ok(self.inspect_schema().await?.presence)
    }

    /// Inspects the schema. Without Citus, that is one query.
    #[doc(hidden)]
    pub async fn inspect_schema(&self) -> Result<SchemaInspection, StoreError> {
        // Two tables and one function stand for the whole schema.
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
        Ok(SchemaInspection { presence, citus_finding: is_unguarded.then(unguarded) })
    }

    /// Whether functions or privileges have changed since this release installed them.
    pub async fn has_drifted(&self) -> Result<bool, StoreError> {
        self.holds_true(&format!(
            "EXISTS (SELECT FROM countersign.installation \
                      WHERE source_digest = '{}' AND catalog_digest <> ({CATALOG_DIGEST}))",
            repeatable_digest()
        ))
        .await
    }

    /// Checks for damage from a restore or upgrade, such as a sequence that is behind the stored
    /// events.
    ///
    /// # Errors
    /// [`StoreError::Refused`] names the damage.
    /// The relay sends nothing until `migrate` has repaired it.
    pub async fn check_consistency(&self) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            tx.simple("SELECT countersign.check_consistency()").await?;
            tx.commit().await
        })
        .await
    }

    /// Evaluates a SQL condition.
    pub(super) async fn holds_true(&self, condition: &str) -> Result<bool, StoreError> {
        let query = || sqlx::query(AssertSqlSafe(format!("SELECT WHERE {condition}")));
        Ok(!self.run_query(query).await?.is_empty())
    }
}

/// A SQL condition: the schema has this release's migrations and definitions, and no later ones.
pub(crate) fn current_version_condition() -> String {
    format!(
        "(SELECT max(version) FROM countersign.migration) = {LATEST_VERSION} \
         AND EXISTS (SELECT FROM countersign.installation WHERE source_digest = '{}')",
        repeatable_digest()
    )
}

struct Server {
    /// PostgreSQL's major version.
    version: i32,
    encoding: String,
    asynchronous_commit: bool,
    /// The lowest of the server's, the user's and the database's limit.
    connections: i32,
}
from_row!(Server: version, encoding, asynchronous_commit, connections);

async fn read_platform(connection: &mut Connection) -> sqlx::Result<Platform> {
    let settings = "SELECT current_setting('server_version_num')::integer / 10000 AS version, \
                           current_setting('server_encoding') AS encoding, \
                           current_setting('synchronous_commit') = 'off' AS asynchronous_commit, \
                           least(current_setting('max_connections')::integer \
                                     - current_setting('superuser_reserved_connections')::integer, \
                                 (SELECT nullif(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user), \
                                 (SELECT nullif(datconnlimit, -1) FROM pg_database WHERE datname = current_database())) \
                               AS connections";
    let Server { version, encoding, asynchronous_commit, connections } =
        connection.all(settings).await?.pop().ok_or(sqlx::Error::RowNotFound)?;

    let missing_roles = format!("{} AND EXISTS ({EVENT_TABLE})", super::roles::MISSING);
    let mut platform = Platform {
        asynchronous_commit,
        connection_limit: connections.unsigned_abs(),
        missing_roles: connection.texts(&missing_roles).await?,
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
        if has_events(connection).await? {
            platform.warning = reason;
        } else {
            platform.unsupported = reason;
        }
    }
    Ok(platform)
}

/// Reading a table's size waits for a concurrent migration's lock, so it runs in a transaction,
/// where it has no deadline.
async fn has_events(connection: &mut Connection) -> sqlx::Result<bool> {
    let is_filled = format!("{EVENT_TABLE} AND pg_relation_size(oid) > 0");

    connection.begin().await?;
    let rows = connection.run(&is_filled).await?;
    connection.rollback().await?;
    Ok(!rows.is_empty())
}
