//! Opens and migrates the file, and begins and commits transactions. *Layout 1* is the tables of
//! the first prototype, which are imported if the file has them.

use crate::errors::{Fault, is_busy};
use crate::layout1;
use application_core::Cause;
use application_core::store::StoreError;
use sqlx::migrate::{MigrateError, Migration, MigrationType, Migrator};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous};
use sqlx::{
    ConnectOptions as _, Connection as _, SqlSafeStr as _, Sqlite, SqliteConnection, SqlitePool,
    Transaction,
};
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// A separate history table, because the application may also use sqlx to migrate its tables in
/// this file.
const OUTBOX_HISTORY_TABLE: &str = "outbox_migration";

const MIGRATIONS: [(&str, &str); 4] = [
    ("outbox", include_str!("../migrations/0001_outbox.sql")),
    ("inbox", include_str!("../migrations/0002_inbox.sql")),
    ("unverified", include_str!("../migrations/0003_unverified.sql")),
    ("host", include_str!("../migrations/0004_host.sql")),
];

/// How long a transaction waits for the write lock.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The outbox in one file. Clones share its connections.
#[derive(Debug, Clone)]
pub struct SqliteStore {
    pool: SqlitePool,
}

impl SqliteStore {
    /// Opens the file, creating and migrating it if needed. A layout 1 outbox is imported.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, StoreError> {
        Self::open_reporting(path, |_| ()).await
    }

    /// Like [`open`](Self::open), and passes the progress of a layout 1 import to `report`.
    pub async fn open_reporting(
        path: impl AsRef<Path>,
        report: impl FnMut(String) + Send,
    ) -> Result<Self, StoreError> {
        Self::open_migrated(path.as_ref(), OUTBOX_HISTORY_TABLE, &MIGRATIONS, report).await
    }

    /// Opens the file with these migrations, whose history is kept in `table`.
    pub(crate) async fn open_migrated(
        path: &Path,
        table: &'static str,
        migrations: &[(&'static str, &'static str)],
        report: impl FnMut(String) + Send,
    ) -> Result<Self, StoreError> {
        // Create the file readable only by its owner, because it holds payloads. SQLite reports any
        // problem with the path. An existing file is not opened here: closing it would release this
        // process's POSIX locks on it.
        let mut file = OpenOptions::new();
        drop(file.write(true).create_new(true).mode(0o600).open(path));

        let options = SqliteConnectOptions::new()
            .filename(path)
            .foreign_keys(true)
            .synchronous(SqliteSynchronous::Full)
            .busy_timeout(LOCK_TIMEOUT)
            .disable_statement_logging();

        // WAL mode is persistent, and keeps readers and the writer from blocking each other.
        let first = options.clone().create_if_missing(true).journal_mode(SqliteJournalMode::Wal);

        // When two processes switch a new file to WAL at once, SQLite fails one without waiting.
        let started = Instant::now();
        let mut first = loop {
            match first.connect().await {
                Err(error) if is_busy(&error) && started.elapsed() < LOCK_TIMEOUT => {}
                connected => break connected.map_err(Fault::from)?,
            }
        };
        migrate(&mut first, table, migrations, report).await?;
        first.close().await.map_err(Fault::from)?;

        let pool = SqlitePoolOptions::new()
            .max_connections(4)
            // Discard a connection that sqlx believes to be in a transaction. That happens if the
            // application's event handler has ended one with SQL, and sqlx could begin no other.
            .after_release(|connection, _| {
                Box::pin(async {
                    Ok(connection.ping().await.is_ok() && !connection.is_in_transaction())
                })
            })
            .connect_lazy_with(options);
        Ok(Self { pool })
    }

    /// Closes its connections.
    pub async fn close(&self) {
        self.pool.close().await;
    }

    /// For single statements that only read.
    pub(crate) fn reads(&self) -> &SqlitePool {
        &self.pool
    }

    /// Begins a transaction that holds the write lock.
    pub(crate) async fn begin(&self) -> Result<Transaction<'static, Sqlite>, Fault> {
        Ok(self.pool.begin_with("BEGIN IMMEDIATE").await?)
    }

    /// Opens a connection that waits this long for the write lock.
    pub(crate) async fn connect(&self, wait: Duration) -> Result<SqliteConnection, Fault> {
        let options = SqliteConnectOptions::clone(&self.pool.connect_options());
        Ok(options.busy_timeout(wait).connect().await?)
    }
}

pub(crate) async fn commit(tx: Transaction<'_, Sqlite>) -> Result<(), Fault> {
    tx.commit().await.map_err(Fault::of_commit)
}

/// Migrates in one transaction, so that two processes can open a new file concurrently.
async fn migrate(
    connection: &mut SqliteConnection,
    table: &'static str,
    migrations: &[(&'static str, &'static str)],
    mut report: impl FnMut(String) + Send,
) -> Result<(), StoreError> {
    let migrations = migrations.iter().zip(1..).map(|((name, sql), version)| {
        let sql = sql.into_sql_str();
        Migration::new(version, (*name).into(), MigrationType::Simple, sql, false)
    });
    let mut migrator = Migrator::with_migrations(migrations.collect());
    migrator.dangerous_set_table_name(table);
    let mut tx = connection.begin_with("BEGIN IMMEDIATE").await.map_err(Fault::from)?;
    let has_layout1 = table == OUTBOX_HISTORY_TABLE && layout1::set_aside(&mut tx).await?;

    // `run` takes any `Acquire`, which makes this future not `Send`.
    migrator.run_direct(None, &mut *tx, false).await.map_err(|error| match error {
        MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _) => {
            Fault::from(error).into()
        }
        // A migration was applied with different content, or by a later version.
        other => StoreError::Unavailable(Cause::from(other)),
    })?;

    if has_layout1 {
        layout1::import(&mut tx, &mut report).await?;
    }
    Ok(commit(tx).await?)
}
