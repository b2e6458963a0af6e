//! A backend's crash that loses commits under `synchronous_commit = off`, although the server does
//! not restart.

use super::app::TestApp;
use super::billing::query_column;
use crate::postgres::execute;
use crate::server::{Server, signal, stop};
use crate::wait::pass;
use sqlx::{Executor as _, PgConnection};
use std::time::Duration;

/// The commits from its start until the crash, none of which reaches the disk.
pub struct UnwrittenCommits {
    /// Delays the consumers' checkpoints, so that only the epoch shows the loss.
    _checkpoint_lock: PgConnection,
    wal_writer: u32,
}

impl UnwrittenCommits {
    /// Starts a server on which only the WAL writer writes asynchronous commits to disk.
    pub fn server() -> Server {
        Server::start("postgres", &["-c", "autovacuum=off", "-c", "bgwriter_lru_maxpages=0"])
    }

    /// The app must be on a [`Self::server`]. Its earlier commits become durable.
    pub async fn start(app: &TestApp) -> Self {
        execute(&app.url, "ALTER SYSTEM SET synchronous_commit = off").await;
        execute(&app.url, "SELECT pg_reload_conf(); CHECKPOINT").await;

        let mut lock = app.connect().await;
        lock.execute("BEGIN; SELECT FROM countersign.inbox_subscription FOR SHARE").await.unwrap();

        let wal_writer = "SELECT pid::text FROM pg_stat_activity WHERE backend_type = 'walwriter'";
        let wal_writer = query_column(app, wal_writer).await[0].parse().unwrap();
        stop(wal_writer).await;
        Self { _checkpoint_lock: lock, wal_writer }
    }

    /// Gives the consumers a second to see the commits, and then loses them. Keep this value until
    /// the server has crashed, because its lock must not be released earlier.
    pub async fn crash(&self) {
        pass(Duration::from_secs(1)).await;
        signal(self.wal_writer, "-KILL");
    }
}
