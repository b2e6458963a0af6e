//! The private PostgreSQL server of a run: backups, restores, failover and its clock.
//!
//! Invariant: clients connect to one address, which each new primary takes over.

use crate::app::eventually;
use crate::postgres::tool;
use crate::server::{Server, new_folder, signal};
use sqlx::postgres::{PgPoolOptions, PgRow};
use sqlx::{AssertSqlSafe, FromRow, PgPool};
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::postgres::{execute, url};

const SETTINGS: &[&str] =
    &["--shared_buffers=16MB", "--max_connections=100", "--wal_keep_size=64MB", "--jit=off"];

pub(super) struct RestorableServer {
    server: Server,
    /// The primary's port. A replaced server's own URL does not have it.
    port: u16,
    /// The superuser's URL of the maintenance database.
    pub(super) server_url: String,
    /// How many seconds the server's clock is ahead.
    pub(super) clock_offset: u32,
}

/// A copy on disk, which is deleted unless it is used.
pub(super) struct Backup {
    folder: PathBuf,
    kind: BackupKind,
}

#[derive(PartialEq, Eq)]
enum BackupKind {
    Physical,
    Dump,
}

/// The test's own connections to a database. They survive a restore.
#[derive(Clone)]
pub(super) struct Sql(pub(super) PgPool);

impl RestorableServer {
    pub(super) async fn start() -> Self {
        let folder = new_folder("postgres");
        std::fs::create_dir(&folder).unwrap();
        let clock_offset = 0;
        let mut server = start_server(folder, clock_offset).await;
        Self { server_url: server.url().await, port: server.address().port(), server, clock_offset }
    }

    /// Takes a physical backup, with further `options` for `pg_basebackup`.
    pub(super) async fn base_backup(&mut self, options: &[&str]) -> Backup {
        let backup = Backup::empty(BackupKind::Physical);
        let (original, data) = (self.server.folder().to_owned(), backup.folder.join("data"));
        std::fs::copy(original.join("password"), backup.folder.join("password")).unwrap();
        succeed(
            tool("pg_basebackup")
                .args(["--checkpoint=fast", "--no-sync", "--no-manifest", "-d"])
                .arg(&self.server_url)
                .args(options)
                .arg("-D")
                .arg(&data),
        );

        // PostgreSQL requires its own user to own the data directory.
        succeed(
            Command::new("chown").args(["-R", "--reference"]).args([original.join("data"), data]),
        );
        backup
    }

    pub(super) fn dump(&self, database: &str) -> Backup {
        let backup = Backup::empty(BackupKind::Dump);
        succeed(
            tool("pg_dump")
                .args(["--format=directory", "--jobs=4", "--no-sync", "-f"])
                .arg(backup.folder.join("dump"))
                .arg(url(&self.server_url, database)),
        );
        backup
    }

    /// Starts another server on a physical backup.
    pub(super) async fn start_copy(&self, mut backup: Backup) -> Server {
        start_server(std::mem::take(&mut backup.folder), self.clock_offset).await
    }

    /// Replaces the whole server by a physical backup, or only `database` by a dump.
    pub(super) async fn restore(&mut self, mut backup: Backup, database: &str) {
        if backup.kind == BackupKind::Physical {
            return self.replace_primary(std::mem::take(&mut backup.folder)).await;
        }

        execute(&self.server_url, "CREATE DATABASE restored").await;
        succeed(
            tool("pg_restore")
                .args(["--single-transaction", "-d"])
                .arg(url(&self.server_url, "restored"))
                .arg(backup.folder.join("dump")),
        );

        for statement in [
            format!("ALTER DATABASE {database} ALLOW_CONNECTIONS false"),
            format!("DROP DATABASE {database} WITH (FORCE)"),
            format!("ALTER DATABASE restored RENAME TO {database}"),
        ] {
            execute(&self.server_url, &statement).await;
        }
    }

    /// Ends the primary and moves a standby to its address, without promoting it.
    pub(super) async fn fail_over_to(&mut self, mut standby: Server) {
        standby.stop().await;
        let folder = new_folder("postgres");
        std::fs::rename(standby.folder(), &folder).unwrap();
        self.replace_primary(folder).await;
    }

    async fn replace_primary(&mut self, folder: PathBuf) {
        write_clock(&folder, self.clock_offset);
        // An immediate shutdown, as in a crash.
        signal(self.server.id(), "-QUIT");
        self.server.end().await;
        let port = format!("--port={}", self.port);
        self.server = Server::start_on(folder, "postgres", &[SETTINGS, &[port.as_str()]].concat());
        // This waits until the server is ready.
        self.server.url().await;
    }

    /// Steps this server's clock. The machine's clock is not touched.
    pub(super) async fn set_clock(&mut self, offset: u32) {
        self.clock_offset = offset;
        write_clock(self.server.folder(), offset);
        let sql = Sql::to(&self.server_url);
        eventually("the database's clock is stepped", async || {
            let query = "SELECT extract(epoch FROM clock_timestamp())::bigint";
            let (seconds,): (i64,) = sql.rows(query).await[0];
            let ahead = seconds - time::OffsetDateTime::now_utc().unix_timestamp();
            (ahead.abs_diff(offset.into()) < 60).then_some(())
        })
        .await;
    }
}

impl Backup {
    pub(super) fn is_dump(&self) -> bool {
        self.kind == BackupKind::Dump
    }

    fn empty(kind: BackupKind) -> Self {
        let folder = new_folder("postgres");
        std::fs::create_dir(&folder).unwrap();
        Self { folder, kind }
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        // The path is empty if a server has taken the folder over.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

impl Sql {
    pub(super) fn to(url: &str) -> Self {
        let options = PgPoolOptions::new().max_connections(4);
        Self(options.connect_lazy(url).unwrap())
    }

    pub(super) async fn rows<T>(&self, query: &str) -> Vec<T>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        let rows = sqlx::query_as(AssertSqlSafe(query)).fetch_all(&self.0);
        rows.await.unwrap_or_else(|error| panic!("{query}: {error}"))
    }

    /// The values of a query with one text column.
    pub(super) async fn texts<C: FromIterator<String>>(&self, query: &str) -> C {
        let rows = self.rows::<(String,)>(query).await;
        rows.into_iter().map(|(text,)| text).collect()
    }

    pub(super) async fn is_true(&self, condition: &str) -> bool {
        let query = format!("SELECT ({condition}) IS TRUE");
        let (is_true,) = self.rows::<(bool,)>(&query).await[0];
        is_true
    }

    pub(super) async fn wait_until(&self, condition: &str) {
        eventually(condition, async || self.is_true(condition).await.then_some(())).await;
    }

    pub(super) async fn execute(&self, statements: &str) {
        let result = sqlx::raw_sql(AssertSqlSafe(statements)).execute(&self.0);
        result.await.unwrap_or_else(|error| panic!("{statements}: {error}"));
    }
}

async fn start_server(folder: PathBuf, clock_offset: u32) -> Server {
    write_clock(&folder, clock_offset);
    let mut server = Server::start_on(folder, "postgres", SETTINGS);
    server.url().await;
    server
}

/// Writes the file from which libfaketime reads the server's clock offset, in seconds.
fn write_clock(folder: &Path, offset: u32) {
    testkit::replace_file(folder.join("clock"), format!("+{offset}\n"));
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{message}");
}
