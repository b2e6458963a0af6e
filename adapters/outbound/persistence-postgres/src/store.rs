//! The store and its transactions: deadlines, planner settings and retries.
//!
//! Invariant: every statement has a client-side deadline as well as the server's timeout, because a
//! firewall can drop a connection silently. A connection is closed after any failure.

use crate::columns::{Rows, Scalar};
use crate::connection::{Application, Checkout, Hosts, LocalSettings, Pool, RecentFirst, Turn};
use crate::errors::{Fault, PrivilegeAdvice, Result};
use crate::heartbeat::Heartbeat;
use application_core::store::StoreError;
use sqlx::postgres::{PgArguments, PgConnectOptions, PgRow};
use sqlx::query::Query;
use sqlx::{
    AssertSqlSafe, Executor as _, FromRow, PgConnection, PgPool, Postgres, SqlStr, Transaction,
};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub(crate) type Statement<'q> = Query<'q, Postgres, PgArguments>;

/// Boxing keeps the compiler from generating the retry loop again for each of several hundred
/// transactions.
type Boxed<'a, T, E = StoreError> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'a>>;
type Work<'a, T> = Box<dyn Fn(Tx, Vec<PgRow>) -> Boxed<'a, T, Fault> + Send + 'a>;

/// The maximum number of retries after a transient conflict, such as a deadlock or serialization
/// failure.
pub(crate) const REPEATS: u32 = 10;

/// Forces index lookups and nested loops. Table sizes change within seconds, so the planner's
/// statistics are unreliable. Parallel scans are off because one worker would find the row while
/// the others read to the end.
const PLANS: &[(&str, &str)] = &[
    ("enable_seqscan", "off"),
    ("enable_hashjoin", "off"),
    ("enable_mergejoin", "off"),
    ("enable_bitmapscan", "off"),
    ("enable_memoize", "off"),
    ("enable_material", "off"),
    ("plan_cache_mode", "force_generic_plan"),
    ("jit", "off"),
    ("max_parallel_workers_per_gather", "0"),
];

/// The outbox in one database. Clones share its connections.
///
/// Poolers in transaction mode are supported. If one does not track prepared statements, the store
/// detects that and stops reusing them, which makes each statement more expensive.
#[derive(Clone)]
pub struct PostgresStore {
    pub(crate) pool: Arc<Pool>,
    pub(crate) deadline: Duration,
    pub(crate) privilege_advice: PrivilegeAdvice,
    pub(crate) encoders: Option<application_core::wire::Encoders>,
    pub(crate) heartbeat: Arc<Heartbeat>,
    /// The token by which a database recognizes this store and its clones.
    pub(crate) registration: [u8; 16],
    pub(crate) has_stable_address: bool,
    /// When this store or a clone last passed the check for a copy in `require_service`.
    pub(crate) entered_service_at: Arc<std::sync::Mutex<Option<std::time::Instant>>>,
    planner_settings: &'static [(&'static str, &'static str)],
}

impl PostgresStore {
    /// The default time limit of a transaction. One that waits for writers may take longer.
    pub const DEADLINE: Duration = Duration::from_secs(10);

    /// Creates a store that opens up to `connections` connections on demand.
    pub fn new(options: PgConnectOptions, connections: u32) -> Self {
        Self::with_deadline(options, connections, Self::DEADLINE)
    }

    /// Like [`Self::new`], with a custom time limit for transactions.
    pub fn with_deadline(options: PgConnectOptions, connections: u32, deadline: Duration) -> Self {
        Self::with_hosts(options.into(), connections, deadline)
    }

    /// Creates a store beside an application's pool. With `run_handlers`, handlers use that pool,
    /// and the store follows its options. Without it, the store copies the options, and runs no
    /// handler if they give it another role or search path.
    #[doc(hidden)]
    pub fn beside(pool: &PgPool, connections: u32, run_handlers: bool) -> Self {
        let application = Application::new(pool, run_handlers);
        let own = Pool::new(application.hosts(), connections, Self::DEADLINE);
        Self::with_pool(own.beside(application), Self::DEADLINE)
    }

    /// Lets a store that is [beside](Self::beside) a pool run handlers with other settings.
    #[doc(hidden)]
    pub fn ignore_pool_settings(&self) {
        if let Some(application) = self.pool.application() {
            application.ignore_settings();
        }
    }

    pub(crate) fn with_hosts(hosts: Hosts, connections: u32, deadline: Duration) -> Self {
        Self::with_pool(Pool::new(hosts, connections, deadline), deadline)
    }

    fn with_pool(pool: Pool, deadline: Duration) -> Self {
        let pool = Arc::new(pool);
        Self {
            pool,
            deadline,
            privilege_advice: PrivilegeAdvice::Text(crate::errors::ANY_ROLE),
            encoders: None,
            heartbeat: Arc::default(),
            registration: uuid::Uuid::new_v4().into_bytes(),
            has_stable_address: true,
            entered_service_at: Arc::default(),
            planner_settings: PLANS,
        }
    }

    /// The same store, for calling functions that have their own planner settings.
    pub(crate) fn without_planner_settings(&self) -> Self {
        Self { planner_settings: &[], ..self.clone() }
    }

    /// Replaces the list of all roles that follows a "permission denied" error with advice for one
    /// command.
    #[must_use]
    pub fn with_privilege_advice(mut self, advice: &'static str) -> Self {
        self.privilege_advice = PrivilegeAdvice::Text(advice);
        self
    }

    /// Makes the transactions share this many connections while there are few of them, so that the
    /// others close. Call it before the store is used or cloned.
    #[doc(hidden)]
    #[must_use]
    pub fn with_idle_connections(mut self, connections: usize) -> Self {
        self.pool = Arc::new(self.pool.shrinking_to(connections));
        self
    }

    /// The time of a transaction with this deadline if every attempt uses up its timeouts.
    #[doc(hidden)]
    pub fn longest_call(&self, deadline: Duration) -> Duration {
        self.pool.longest_acquire().saturating_add(deadline).saturating_mul(REPEATS + 1)
    }

    /// Closes the connection pool.
    pub async fn close(&self) {
        self.pool.close().await;
    }

    /// Opens a connection to the primary outside the pool, with no statement deadline.
    pub(crate) async fn dedicated_connection(&self) -> Result<PgConnection, Fault> {
        let connected = self.pool.hosts().connect(self.deadline).await;
        let (_, connection) = connected.map_err(Fault::Unavailable)?;
        Ok(connection)
    }

    /// Runs `work` in a transaction, which `work` must commit. After [`Fault::Again`] or
    /// [`Fault::Pooled`] it runs again in a new transaction, up to [`REPEATS`] times. A commit with
    /// an unknown outcome is never retried here.
    pub(crate) fn run<'a, T: Send + 'a, F>(
        &'a self,
        work: impl Fn(Tx) -> F + Send + 'a,
    ) -> Boxed<'a, T>
    where
        F: Future<Output = Result<T, Fault>> + Send + 'a,
    {
        self.run_for(self.deadline, work)
    }

    /// Like [`Self::run`], with a custom time limit for each attempt.
    pub(crate) fn run_for<'a, T: Send + 'a, F>(
        &'a self,
        deadline: Duration,
        work: impl Fn(Tx) -> F + Send + 'a,
    ) -> Boxed<'a, T>
    where
        F: Future<Output = Result<T, Fault>> + Send + 'a,
    {
        self.retry(deadline, "", Box::new(move |tx, _| Box::pin(work(tx))))
    }

    /// Like [`Self::run`], but sends the statement `first` with `BEGIN`, to save a round trip, and
    /// passes its rows to `work`.
    pub(crate) fn run_after<'a, T: Send + 'a, F>(
        &'a self,
        first: &'a str,
        work: impl Fn(Tx, Vec<PgRow>) -> F + Send + 'a,
    ) -> Boxed<'a, T>
    where
        F: Future<Output = Result<T, Fault>> + Send + 'a,
    {
        self.retry(self.deadline, first, Box::new(move |tx, rows| Box::pin(work(tx, rows))))
    }

    /// Runs one statement in its own transaction. `statement` is called for each attempt.
    pub(crate) fn run_query<'a>(
        &'a self,
        statement: impl Fn() -> Statement<'a> + Send + 'a,
    ) -> Boxed<'a, Rows> {
        self.run(move |tx| tx.fetch_and_commit(statement()))
    }

    fn retry<'a, T: Send + 'a>(
        &'a self,
        deadline: Duration,
        first: &'a str,
        work: Work<'a, T>,
    ) -> Boxed<'a, T> {
        Box::pin(async move {
            let mut fault = None;
            let mut retries = 0;
            loop {
                let (tx, rows) = self.next_attempt(deadline, first, fault, &mut retries).await?;
                match work(tx, rows).await {
                    Ok(value) => return Ok(value),
                    Err(next) => fault = Some(next),
                }
            }
        })
    }

    /// Begins a transaction, unless the previous attempt's `fault` rules out another.
    fn next_attempt<'a>(
        &'a self,
        deadline: Duration,
        first: &'a str,
        mut fault: Option<Fault>,
        retries: &'a mut u32,
    ) -> Boxed<'a, (Tx, Vec<PgRow>)> {
        Box::pin(async move {
            loop {
                *retries += u32::from(fault.is_some());
                match fault {
                    None => {}
                    Some(Fault::Again(_)) if *retries <= REPEATS => {}
                    Some(Fault::Pooled(_)) if *retries <= REPEATS => {
                        self.pool.hosts().statements.stop_reusing()
                    }
                    Some(fault) => return Err(Box::pin(self.explain(fault)).await),
                }

                match self.begin(deadline, first).await {
                    Ok(begun) => return Ok(begun),
                    Err(next) => fault = Some(next),
                }
            }
        })
    }

    /// Runs `statements` as a transaction of one round trip. They must be safe to repeat, and
    /// return rows only if they find work. The rows are in text format.
    pub(crate) async fn poll(&self, statements: &str) -> Result<Vec<PgRow>, StoreError> {
        self.poll_with(limits(self.deadline).with_all(self.planner_settings), statements).await
    }

    /// Like [`Self::poll`], without the planner settings, for a read by key or a function that has
    /// its own.
    pub(crate) async fn look_up(&self, query: &str) -> Result<Rows, StoreError> {
        self.poll_with(limits(self.deadline), query).await.map(Rows)
    }

    async fn poll_with(
        &self,
        settings: LocalSettings,
        statements: &str,
    ) -> Result<Vec<PgRow>, StoreError> {
        // sqlx reads only this text format of bytes.
        let settings = settings.with("bytea_output", "hex");
        let mut retries = 0;
        loop {
            match self.pool.poll(&settings, statements).await {
                Ok(rows) => return Ok(rows),
                Err(Fault::Again(_)) if retries < REPEATS => retries += 1,
                Err(fault) => return Err(Box::pin(self.explain(fault)).await),
            }
        }
    }

    /// Whether an event may be pending. This is cheaper than an empty fetch. The timeout is in the
    /// same message, so that a pooler cannot separate it from the query.
    pub(crate) async fn any_pending(&self) -> Result<bool, StoreError> {
        let limit = server_timeout_millis(self.deadline);
        let probe = format!(
            "SET LOCAL statement_timeout = {limit}; SELECT WHERE countersign.any_pending()"
        );
        match self.pool.probe(probe).await {
            Ok(found) => Ok(found),
            // The fetch that follows retries by itself.
            Err(Fault::Again(_)) => Ok(true),
            Err(fault) => Err(Box::pin(self.explain(fault)).await),
        }
    }

    pub(crate) async fn begin(
        &self,
        deadline: Duration,
        first: &str,
    ) -> Result<(Tx, Vec<PgRow>), Fault> {
        self.pool.begin_with(deadline, &self.settings(deadline), first).await
    }

    fn settings(&self, deadline: Duration) -> LocalSettings {
        limits(deadline)
            .with("idle_in_transaction_session_timeout", server_timeout_millis(deadline))
            .with_all(self.planner_settings)
    }
}

/// An open transaction. Dropping it without a commit or rollback closes its connection, which
/// aborts it.
pub(crate) struct Tx {
    /// Taken only by methods that consume the transaction.
    connection: Option<Checkout>,
    pool: Arc<RecentFirst>,
    _turn: Turn,
    deadline: Instant,
    prepares: bool,
    /// The hosts of the URL that the connection is from.
    pub(crate) hosts: Arc<crate::connection::Hosts>,
}

impl Tx {
    pub(crate) fn new(
        connection: Checkout,
        pool: Arc<RecentFirst>,
        turn: Turn,
        limit: Duration,
        hosts: Arc<crate::connection::Hosts>,
    ) -> Self {
        Self {
            connection: Some(connection),
            pool,
            _turn: turn,
            deadline: Instant::now() + limit,
            prepares: hosts.statements.are_reused(),
            hosts,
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

    pub(crate) fn release(mut self) {
        if let Some(connection) = self.connection.take() {
            self.pool.release(connection);
        }
    }

    /// Runs the statement `first`, and continues as the sqlx transaction that handlers take. The
    /// caller applies a deadline from here on.
    pub(crate) async fn into_transaction(
        mut self,
        first: &'static str,
    ) -> sqlx::Result<Transaction<'static, Postgres>> {
        let connection = self.connection.take().expect("the transaction is open");
        // sqlx accepts any statement in place of BEGIN if a transaction is open after it. Since
        // 0.9.1 it also rolls that transaction back if this call is cancelled.
        let adopted = Transaction::begin(connection.into_inner(), Some(SqlStr::from_static(first)));
        timeout_at(self.deadline, adopted).await.unwrap_or_else(|_| Err(late()))
    }

    /// Runs a statement and returns its rows undecoded.
    pub(crate) async fn fetch(&mut self, query: Statement<'_>) -> sqlx::Result<Rows> {
        let deadline = self.deadline;
        let rows = query.persistent(self.prepares).fetch_all(self.connection());
        let rows = timeout_at(deadline, rows).await;
        rows.unwrap_or_else(|_| Err(late())).map(Rows)
    }

    pub(crate) async fn all<T: for<'r> FromRow<'r, PgRow>>(
        &mut self,
        query: Statement<'_>,
    ) -> Result<Vec<T>> {
        self.fetch(query).await?.all()
    }

    /// Runs a statement that returns exactly one row.
    pub(crate) async fn one<T: for<'r> FromRow<'r, PgRow>>(
        &mut self,
        query: Statement<'_>,
    ) -> Result<T> {
        self.fetch(query).await?.one()
    }

    /// Runs a statement that returns at most one row.
    pub(crate) async fn optional<T: for<'r> FromRow<'r, PgRow>>(
        &mut self,
        query: Statement<'_>,
    ) -> Result<Option<T>> {
        self.fetch(query).await?.optional()
    }

    /// Runs a statement that returns exactly one value.
    pub(crate) async fn scalar<T: for<'r> Scalar<'r>>(
        &mut self,
        query: Statement<'_>,
    ) -> Result<T> {
        self.fetch(query).await?.scalar()
    }

    pub(crate) async fn exists(&mut self, query: Statement<'_>) -> Result<bool> {
        Ok(!self.fetch(query).await?.is_empty())
    }

    /// Runs the transaction's last statement and commits.
    pub(crate) async fn fetch_and_commit(mut self, query: Statement<'_>) -> Result<Rows, Fault> {
        let rows = self.fetch(query).await?;
        self.commit().await.map(|()| rows)
    }

    /// Runs a statement, discards its rows, and returns how many rows it changed.
    pub(crate) async fn execute(&mut self, query: Statement<'_>) -> Result<u64, sqlx::Error> {
        let deadline = self.deadline;
        let done = query.persistent(self.prepares).execute(self.connection());
        let done = timeout_at(deadline, done).await.unwrap_or_else(|_| Err(late()))?;
        Ok(done.rows_affected())
    }

    /// Commits and releases the connection.
    /// Fails with [`Fault::Unknown`] if the commit may have taken effect.
    pub(crate) async fn commit(mut self) -> Result<(), Fault> {
        self.simple("COMMIT").await.map_err(Fault::of_commit)?;
        self.release();
        Ok(())
    }

    /// Like [`commit`](Self::commit), but runs the statement `last` first, in the same round trip.
    pub(crate) async fn commit_after(mut self, last: &str) -> Result<(), Fault> {
        let sql = AssertSqlSafe(format!("{last}; COMMIT"));
        self.simple(sql).await.map_err(Fault::of_commit)?;
        self.release();
        Ok(())
    }

    pub(crate) async fn rollback(mut self) -> Result<(), Fault> {
        self.simple("ROLLBACK").await?;
        self.release();
        Ok(())
    }

    /// Resets the server's timeouts to the transaction's remaining time, after a statement that set
    /// its own.
    pub(crate) async fn limit(&mut self) -> Result<(), sqlx::Error> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.simple(AssertSqlSafe(limits(left).statement())).await
    }

    /// For the plain statements in a transaction of [`PostgresStore::without_planner_settings`].
    pub(crate) async fn apply_planner_settings(&mut self) -> Result<(), sqlx::Error> {
        self.simple(AssertSqlSafe(LocalSettings::default().with_all(PLANS).statement())).await
    }

    /// Runs statements without parameters and discards their results.
    pub(crate) async fn simple(&mut self, sql: impl sqlx::SqlSafeStr) -> Result<(), sqlx::Error> {
        let deadline = self.deadline;
        let done = self.connection().execute(sql.into_sql_str());
        let done = timeout_at(deadline, done).await;
        done.unwrap_or_else(|_| Err(late())).map(|_| ())
    }
}

impl Drop for Tx {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.close();
        }
    }
}

/// 90% of the deadline, so that the server times out first and reports the cause.
fn server_timeout_millis(deadline: Duration) -> u128 {
    (deadline.as_millis() * 9 / 10).max(1)
}

fn limits(deadline: Duration) -> LocalSettings {
    let limit = server_timeout_millis(deadline);
    // A wait for a lock ends a little sooner, so that it has its own SQLSTATE.
    let lock_limit = (limit * 9 / 10).max(1);
    LocalSettings::default().with("statement_timeout", limit).with("lock_timeout", lock_limit)
}

pub(crate) fn late() -> sqlx::Error {
    sqlx::Error::Io(std::io::ErrorKind::TimedOut.into())
}
