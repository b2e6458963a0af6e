//! Connections, and how every transaction begins and ends.
//!
//! Invariant: each statement has a deadline here too, not only on the server, since a firewall that
//! forgot a connection answers nothing at all. A connection that failed in any way is closed.

use crate::errors::{Fault, advise};
use application_core::ports::StoreError;
use sqlx::pool::PoolConnection;
use sqlx::postgres::{PgArguments, PgConnectOptions, PgPool, PgPoolOptions, PgRow};
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, Postgres};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How often a transaction is repeated that the database ended for another's sake.
const REPEATS: u32 = 10;

/// A connection idle for longer is tried before it is used.
const TRUSTED_IDLE: Duration = Duration::from_secs(1);

/// Shorter than what common firewalls and load balancers remember.
const LONGEST_IDLE: Duration = Duration::from_secs(60);

/// What the planner may not think of: whatever it believes of sizes that change within seconds, rows are
/// looked up by key, one after another. Of several workers one would find the row, and the others read to the end.
const PLANS: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_hashjoin = off; \
                     SET LOCAL enable_mergejoin = off; SET LOCAL enable_bitmapscan = off; \
                     SET LOCAL enable_memoize = off; SET LOCAL enable_material = off; \
                     SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL jit = off; \
                     SET LOCAL max_parallel_workers_per_gather = 0";

/// The outbox in one database. Clones share its connections.
///
/// A pooler in transaction mode may stand in between. One that does not know prepared statements is noticed,
/// and costs more work for each statement from then on.
#[derive(Clone)]
pub struct PostgresStore {
    pool: PgPool,
    pub(crate) deadline: Duration,
    /// When the login last changed: older connections are another's.
    pub(crate) renewed: Arc<Mutex<Instant>>,
    /// Whether statements are prepared once and used by name.
    prepares: Arc<AtomicBool>,
}

impl PostgresStore {
    /// How long one transaction of the store may take, unless it waits for writers.
    pub const DEADLINE: Duration = Duration::from_secs(10);

    /// Uses at most this many connections, made when they are needed.
    pub fn new(options: PgConnectOptions, connections: u32) -> Self {
        Self::with_deadline(options, connections, Self::DEADLINE)
    }

    /// With another deadline.
    pub fn with_deadline(options: PgConnectOptions, connections: u32, deadline: Duration) -> Self {
        let ping = deadline / 4;
        let renewed = Arc::new(Mutex::new(Instant::now()));
        let last = Arc::clone(&renewed);
        let pool = PgPoolOptions::new()
            .max_connections(connections)
            // Whoever cannot be reached is known to be away before a transaction's own deadline ends.
            .acquire_timeout(deadline / 3)
            .idle_timeout(LONGEST_IDLE)
            .test_before_acquire(false)
            .after_connect(|connection: &mut PgConnection, _| {
                Box::pin(async move {
                    // The server notices a client that is gone, and frees its locks.
                    let settings = "SET tcp_keepalives_idle = 15; SET tcp_keepalives_interval = 5; \
                                    SET tcp_keepalives_count = 3; SET tcp_user_timeout = 30000";
                    connection.execute(settings).await.map(|_| ())
                })
            })
            .before_acquire(move |connection: &mut PgConnection, meta| {
                let login = last
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .elapsed();
                Box::pin(async move {
                    Ok(meta.age <= login
                        && (meta.idle_for < TRUSTED_IDLE
                            || timeout(ping, connection.ping())
                                .await
                                .is_ok_and(|pong| pong.is_ok())))
                })
            })
            .connect_lazy_with(options);
        let prepares = Arc::new(AtomicBool::new(true));
        Self {
            pool,
            deadline,
            renewed,
            prepares,
        }
    }

    /// Closes its connections.
    pub async fn close(&self) {
        self.pool.close().await;
    }

    pub(crate) fn pool(&self) -> &PgPool {
        &self.pool
    }

    /// Runs one transaction; again when the database ended it for another's sake. `work` commits it.
    pub(crate) async fn run<T, F>(&self, work: impl Fn(Tx) -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        self.run_for(self.deadline, work).await
    }

    /// The same with a deadline of its own.
    pub(crate) async fn run_for<T, F>(
        &self,
        deadline: Duration,
        work: impl Fn(Tx) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        let mut left = REPEATS;
        loop {
            let result = match self.begin(deadline).await {
                Ok(tx) => work(tx).await,
                Err(fault) => Err(fault),
            };
            match result {
                Err(Fault::Again(_)) if left > 0 => {}
                Err(Fault::Pooled(_)) if left > 0 => self.prepares.store(false, Ordering::Relaxed),
                result => return result.map_err(StoreError::from),
            }
            left -= 1;
        }
    }

    /// Whether any event waits. Mostly none does, and a transaction with its plans costs several times as much as to
    /// see that. All in one message, so that no pooler comes in between; with limits, so that no session stays behind a lock.
    pub(crate) async fn any_waits(&self) -> Result<bool, StoreError> {
        let mut look = self.connect(self.deadline).await?;
        let limits = limits(self.deadline);
        let look_up = format!("{limits}; SELECT FROM countersign.outbox_waiting LIMIT 1");
        let found = sqlx::raw_sql(AssertSqlSafe(look_up)).fetch_optional(&mut *look.connection);
        let found = timeout_at(look.deadline, found).await;
        match found.unwrap_or_else(|_| Err(late())) {
            Ok(found) => {
                look.ended = true;
                Ok(found.is_some())
            }
            Err(error) => match Fault::of_begin(error) {
                // Whoever reads now repeats itself.
                Fault::Again(_) => Ok(true),
                fault => Err(fault.into()),
            },
        }
    }

    async fn begin(&self, deadline: Duration) -> Result<Tx, Fault> {
        let mut tx = self.connect(deadline).await?;
        let (limits, idle) = (limits(deadline), earlier(deadline));
        let begin: Arc<str> = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; {limits}; \
             SET LOCAL idle_in_transaction_session_timeout = {idle}; {PLANS}"
        )
        .into();
        tx.simple(AssertSqlSafe(begin))
            .await
            .map_err(Fault::of_begin)?;
        Ok(tx)
    }

    async fn connect(&self, deadline: Duration) -> Result<Tx, Fault> {
        let connection = match self.pool.acquire().await {
            Err(sqlx::Error::PoolTimedOut) => return Err(self.no_connection().await),
            connection => connection?,
        };
        Ok(Tx {
            connection,
            deadline: Instant::now() + deadline,
            prepares: self.prepares.load(Ordering::Relaxed),
            ended: false,
        })
    }

    /// Why the pool had no connection to give: it goes on trying where nobody listens, and tells nothing of it.
    async fn no_connection(&self) -> Fault {
        let options = self.pool.connect_options();
        let connecting = timeout(self.deadline / 4, PgConnection::connect_with(&options)).await;
        let why = match connecting {
            Ok(Ok(_)) => "all connections are taken, by whoever takes long".to_owned(),
            Ok(Err(error)) => advise(&error),
            Err(_) => "it does not answer".to_owned(),
        };
        let (host, port) = (options.get_host(), options.get_port());
        Fault::Unavailable(format!(
            "no connection to the database at {host}:{port}: {why}"
        ))
    }
}

/// A transaction under way. Dropped before it is committed, its connection is closed.
pub(crate) struct Tx {
    connection: PoolConnection<Postgres>,
    deadline: Instant,
    prepares: bool,
    ended: bool,
}

impl Tx {
    /// Runs a statement and returns its rows.
    pub(crate) async fn all(
        &mut self,
        query: Query<'_, Postgres, PgArguments>,
    ) -> Result<Vec<PgRow>, sqlx::Error> {
        let rows = query
            .persistent(self.prepares)
            .fetch_all(&mut *self.connection);
        timeout_at(self.deadline, rows)
            .await
            .unwrap_or_else(|_| Err(late()))
    }

    /// Runs a statement; returns how many rows it changed.
    pub(crate) async fn change(
        &mut self,
        query: Query<'_, Postgres, PgArguments>,
    ) -> Result<u64, sqlx::Error> {
        let done = query
            .persistent(self.prepares)
            .execute(&mut *self.connection);
        let done = timeout_at(self.deadline, done)
            .await
            .unwrap_or_else(|_| Err(late()))?;
        Ok(done.rows_affected())
    }

    /// Commits.
    pub(crate) async fn commit(mut self) -> Result<(), Fault> {
        self.simple("COMMIT").await.map_err(Fault::of_commit)?;
        self.ended = true;
        Ok(())
    }

    /// Takes everything back.
    pub(crate) async fn rollback(mut self) -> Result<(), Fault> {
        self.simple("ROLLBACK").await?;
        self.ended = true;
        Ok(())
    }

    /// Gives each statement what is left of the time, after one that had a limit of its own.
    pub(crate) async fn limit(&mut self) -> Result<(), sqlx::Error> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.simple(AssertSqlSafe(limits(left))).await
    }

    /// Runs plain statements without an answer.
    pub(crate) async fn simple(&mut self, sql: impl sqlx::SqlSafeStr) -> Result<(), sqlx::Error> {
        let done = self.connection.execute(sql.into_sql_str());
        let done = timeout_at(self.deadline, done).await;
        done.unwrap_or_else(|_| Err(late())).map(|_| ())
    }
}

impl Drop for Tx {
    fn drop(&mut self) {
        if !self.ended {
            self.connection.close_on_drop();
        }
    }
}

/// The server gives up a little earlier, so that it can say why.
fn earlier(deadline: Duration) -> u128 {
    (deadline.as_millis() * 9 / 10).max(1)
}

fn limits(deadline: Duration) -> String {
    let limit = earlier(deadline);
    format!("SET LOCAL statement_timeout = {limit}; SET LOCAL lock_timeout = {limit}")
}

fn late() -> sqlx::Error {
    sqlx::Error::Io(std::io::ErrorKind::TimedOut.into())
}
