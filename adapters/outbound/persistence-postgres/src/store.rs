//! Connections, and how every transaction begins and ends.
//!
//! Invariant: each statement has a deadline here too, not only on the server, since a firewall that
//! forgot a connection answers nothing at all. A connection that failed in any way is closed.

use crate::columns::Rows;
use crate::connection::{Hosts, Pool, RecentFirst};
use crate::errors::Fault;
use application_core::store::StoreError;
use sqlx::pool::PoolConnection;
use sqlx::postgres::{PgArguments, PgConnectOptions, PgRow};
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Postgres, SqlStr, Transaction};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub(crate) type Statement<'q> = Query<'q, Postgres, PgArguments>;

/// How often a transaction is repeated that the database ended for another's sake.
pub(crate) const REPEATS: u32 = 10;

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
    pub(crate) pool: Arc<Pool>,
    pub(crate) deadline: Duration,
    privilege_advice: &'static str,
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
        Self::with_hosts(options.into(), connections, deadline)
    }

    pub(crate) fn with_hosts(hosts: Hosts, connections: u32, deadline: Duration) -> Self {
        let pool = Arc::new(Pool::new(hosts, connections, deadline));
        Self {
            pool,
            deadline,
            privilege_advice: crate::errors::ANY_ROLE,
        }
    }

    /// Replaces the list of all roles that follows a "permission denied" error with advice for one command.
    #[must_use]
    pub fn with_privilege_advice(mut self, advice: &'static str) -> Self {
        self.privilege_advice = advice;
        self
    }

    /// Closes its connections.
    pub async fn close(&self) {
        self.pool.close().await;
    }

    /// Opens a connection to the primary outside the pool, with no statement deadline.
    pub(crate) async fn dedicated_connection(&self) -> Result<PgConnection, Fault> {
        let connected = self.pool.hosts().connect(self.deadline).await;
        let (_, connection) = connected.map_err(Fault::Unavailable)?;
        Ok(connection)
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
                Err(Fault::Pooled(_)) if left > 0 => self.pool.hosts().statements.stop_reusing(),
                result => return result.map_err(|fault| fault.into_error(self.privilege_advice)),
            }
            left -= 1;
        }
    }

    /// Whether any event waits. Mostly none does, and a transaction with its plans costs several times as much as to
    /// see that. All in one message, so that no pooler comes in between; with limits, so that no session stays behind a lock.
    pub(crate) async fn any_waits(&self) -> Result<bool, StoreError> {
        let limits = limits(self.deadline);
        // Through the index: a partition that is vacuumed but never truncated keeps its empty pages.
        let look_up = format!(
            "{limits}; SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; \
             SELECT FROM countersign.outbox_waiting LIMIT 1"
        );
        match self.pool.exists(look_up).await {
            // The fetch that follows retries by itself.
            Err(Fault::Again(_)) => Ok(true),
            found => Ok(found?),
        }
    }

    async fn begin(&self, deadline: Duration) -> Result<Tx, Fault> {
        let (limits, idle) = (limits(deadline), earlier(deadline));
        let settings =
            format!("{limits}; SET LOCAL idle_in_transaction_session_timeout = {idle}; {PLANS}");
        self.pool.begin(deadline, &settings).await
    }
}

/// A transaction under way. Dropped before it is committed, its connection is closed.
pub(crate) struct Tx {
    /// Taken only by methods that consume the transaction.
    connection: Option<PoolConnection<Postgres>>,
    pool: Arc<RecentFirst>,
    deadline: Instant,
    prepares: bool,
}

impl Tx {
    pub(crate) fn new(
        connection: PoolConnection<Postgres>,
        pool: Arc<RecentFirst>,
        limit: Duration,
        prepares: bool,
    ) -> Self {
        Self {
            connection: Some(connection),
            pool,
            deadline: Instant::now() + limit,
            prepares,
        }
    }

    /// The connection itself. The caller applies a deadline.
    pub(crate) fn connection(&mut self) -> &mut PgConnection {
        self.connection.as_mut().expect("the transaction is open")
    }

    /// Whether statements prepared in earlier transactions are used in this one.
    pub(crate) fn reuses_statements(&self) -> bool {
        self.prepares
    }

    /// Returns the connection to the pool.
    pub(crate) fn release(mut self) {
        if let Some(connection) = self.connection.take() {
            self.pool.release(connection);
        }
    }

    /// Continues as the sqlx transaction that handlers take. The caller applies a deadline from here on.
    pub(crate) async fn into_transaction(mut self) -> sqlx::Result<Transaction<'static, Postgres>> {
        let connection = self.connection.take().expect("the transaction is open");
        // sqlx accepts any statement in place of BEGIN if a transaction is open after it.
        let adopted = Transaction::begin(connection, Some(SqlStr::from_static("SELECT")));
        timeout_at(self.deadline, adopted)
            .await
            .unwrap_or_else(|_| Err(late()))
    }

    /// Runs a statement and returns its rows.
    pub(crate) async fn all(&mut self, query: Statement<'_>) -> Result<Vec<PgRow>, sqlx::Error> {
        let deadline = self.deadline;
        let rows = query.persistent(self.prepares).fetch_all(self.connection());
        timeout_at(deadline, rows)
            .await
            .unwrap_or_else(|_| Err(late()))
    }

    /// Like [`all`](Self::all), for the shared row decoders.
    pub(crate) async fn fetch(&mut self, query: Statement<'_>) -> sqlx::Result<Rows> {
        self.all(query).await.map(Rows)
    }

    /// Runs a statement that returns exactly one row.
    pub(crate) async fn one(&mut self, query: Statement<'_>) -> sqlx::Result<PgRow> {
        self.all(query).await?.pop().ok_or(sqlx::Error::RowNotFound)
    }

    /// Runs the transaction's last statement and commits.
    pub(crate) async fn fetch_and_commit(mut self, query: Statement<'_>) -> Result<Rows, Fault> {
        let rows = self.fetch(query).await?;
        self.commit().await.map(|()| rows)
    }

    /// Runs a statement; returns how many rows it changed.
    pub(crate) async fn change(&mut self, query: Statement<'_>) -> Result<u64, sqlx::Error> {
        let deadline = self.deadline;
        let done = query.persistent(self.prepares).execute(self.connection());
        let done = timeout_at(deadline, done)
            .await
            .unwrap_or_else(|_| Err(late()))?;
        Ok(done.rows_affected())
    }

    /// Commits.
    pub(crate) async fn commit(mut self) -> Result<(), Fault> {
        self.simple("COMMIT").await.map_err(Fault::of_commit)?;
        self.release();
        Ok(())
    }

    /// Takes everything back.
    pub(crate) async fn rollback(mut self) -> Result<(), Fault> {
        self.simple("ROLLBACK").await?;
        self.release();
        Ok(())
    }

    /// Gives each statement what is left of the time, after one that had a limit of its own.
    pub(crate) async fn limit(&mut self) -> Result<(), sqlx::Error> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.simple(AssertSqlSafe(limits(left))).await
    }

    /// Runs plain statements without an answer.
    pub(crate) async fn simple(&mut self, sql: impl sqlx::SqlSafeStr) -> Result<(), sqlx::Error> {
        let deadline = self.deadline;
        let done = self.connection().execute(sql.into_sql_str());
        let done = timeout_at(deadline, done).await;
        done.unwrap_or_else(|_| Err(late())).map(|_| ())
    }
}

impl Drop for Tx {
    fn drop(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.close_on_drop();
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

pub(crate) fn late() -> sqlx::Error {
    sqlx::Error::Io(std::io::ErrorKind::TimedOut.into())
}
