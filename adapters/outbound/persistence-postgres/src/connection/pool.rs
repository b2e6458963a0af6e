//! A connection pool that follows the primary and the current URL.
//!
//! Invariant: a transaction begins only on a writable primary. Each host and URL gets a new sqlx
//! pool, so a connection to a former primary or with former credentials is never handed out again.
//! A read-only server may have been replaced behind its address, so its connections are renewed
//! every few seconds.

use super::application::has_snapshot_isolation;
use super::checkout::Places;
use super::endpoint::Route;
use super::hosts::{READ_ONLY, STANDBY, explain};
use super::statements::{BACKEND, RESET, verify_backend, with_cache};
use super::turns::Turns;
use super::{Application, Hosts, LocalSettings, RecentFirst};
use crate::columns::Columns;
use crate::errors::Fault;
use crate::store::{Tx, late};
use sqlx::postgres::{PgPoolOptions, PgRow};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, PgPool};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// A connection that was idle for longer is pinged before it is used.
const TRUSTED_IDLE: Duration = Duration::from_secs(1);

/// An idle connection closes after this time, before common firewalls and load balancers would drop
/// it.
pub(super) const LONGEST_IDLE: Duration = Duration::from_secs(60);

/// The idle timeout of a pool that shrinks. sqlx rotates through connections, so a longer one might
/// never expire.
const LONGEST_SURPLUS_IDLE: Duration = Duration::from_secs(10);

/// Lets the server detect a dead client and release its locks.
const KEEPALIVES: &str = "SET tcp_keepalives_idle = 15; SET tcp_keepalives_interval = 5; \
                          SET tcp_keepalives_count = 3; SET tcp_user_timeout = 30000";

/// How often the catalog is checked for a read-only setting, and how often a read-only server's
/// connections are renewed.
const READ_ONLY_INTERVAL: Duration = Duration::from_secs(5);

/// Whether a new session would be read-only.
/// `ALTER DATABASE` and `ALTER ROLE` do not affect the open ones.
const READ_ONLY_IN_CATALOG: &str = "\
    (SELECT split_part(entry, '=', 2) FROM pg_db_role_setting, unnest(setconfig) AS entry \
      WHERE starts_with(entry, 'default_transaction_read_only=') AND setrole IN (0, to_regrole(quote_ident(session_user))) \
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) \
      ORDER BY setrole = 0, setdatabase = 0 LIMIT 1)::boolean IS TRUE";

/// Connections to the primary, opened on demand.
pub(crate) struct Pool {
    /// The URL's hosts, and which is the primary.
    /// A store shares them with its inboxes, so they switch together.
    hosts: Arc<Mutex<Arc<Hosts>>>,
    options: PgPoolOptions,
    deadline: Duration,
    state: Mutex<State>,
    read_only: Mutex<ReadOnlyWatch>,
    /// Makes transactions queue for a few connections under light load, so that the others go idle
    /// and close.
    turns: Option<Turns>,
    /// The embedding application's own sqlx pool, if any. Handlers may borrow its connections.
    application: Option<Arc<Application>>,
    /// Whether its transactions are handed to the application's event or command handlers.
    for_handlers: bool,
}

#[derive(Default)]
struct ReadOnlyWatch {
    checked_at: Option<Instant>,
    /// Whether a transaction has found the server read-only since then.
    seen: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Transaction,
    /// One message that also commits.
    Poll,
}

/// What [`begin`] sends, and how it treats the connection.
struct BeginRequest<'a> {
    purpose: Purpose,
    /// False for a connection borrowed from the application, which keeps its isolation level and
    /// skips the backend check.
    is_own: bool,
    /// Whether to evaluate [`READ_ONLY_IN_CATALOG`] too.
    check_catalog: bool,
    settings: &'a LocalSettings,
    first: &'a str,
}

enum State {
    Unused,
    Open(Arc<Route>, Arc<RecentFirst>),
    Closed,
}

impl Pool {
    pub(crate) fn new(hosts: Hosts, connections: u32, deadline: Duration) -> Self {
        let options = PgPoolOptions::new()
            .max_connections(connections)
            .idle_timeout(LONGEST_IDLE)
            .test_before_acquire(false)
            .before_acquire(move |connection, meta| {
                Box::pin(async move { Ok(is_usable(connection, meta.idle_for, deadline).await) })
            });
        Self::unused(Arc::new(Mutex::new(Arc::new(hosts))), options, deadline)
    }

    fn unused(hosts: Arc<Mutex<Arc<Hosts>>>, options: PgPoolOptions, deadline: Duration) -> Self {
        Self {
            hosts,
            options,
            deadline,
            state: Mutex::new(State::Unused),
            read_only: Mutex::default(),
            turns: None,
            application: None,
            for_handlers: false,
        }
    }

    pub(crate) fn beside(mut self, application: Application) -> Self {
        self.application = Some(Arc::new(application));
        self
    }

    /// The application beside whose pool this one runs.
    pub(crate) fn application(&self) -> Option<&Application> {
        self.application.as_deref()
    }

    /// A pool like this one that shrinks to `connections` while it is quiet.
    pub(crate) fn shrinking_to(&self, connections: usize) -> Self {
        let options = self.options.clone().idle_timeout(LONGEST_SURPLUS_IDLE);
        Self {
            turns: Some(Turns::new(connections.max(1))),
            ..Self::unused(Arc::clone(&self.hosts), options, self.deadline)
        }
    }

    /// A separate pool to the same primary for handlers, which may drop a connection in the middle
    /// of a statement.
    pub(crate) fn for_handlers(&self, connections: u32) -> Self {
        let options = self.options.clone().max_connections(connections);
        Self {
            application: self.application.clone(),
            for_handlers: true,
            ..Self::unused(Arc::clone(&self.hosts), options, self.deadline)
        }
    }

    /// The application, if this pool serves its handlers.
    fn handlers_application(&self) -> Option<&Application> {
        self.application().filter(|_| self.for_handlers)
    }

    /// The application's pool, if the connections come from it.
    pub(crate) fn borrowed(&self) -> Option<&PgPool> {
        self.handlers_application()?.shared.as_ref()
    }

    /// Whether each transaction reads from one snapshot. Our own connections use READ COMMITTED.
    pub(crate) async fn has_snapshot_isolation(&self) -> Result<bool, Fault> {
        let Some(pool) = self.borrowed() else {
            return Ok(false);
        };
        let found = timeout(self.deadline, has_snapshot_isolation(pool)).await;
        Ok(found.unwrap_or_else(|_| Err(late()))?)
    }

    pub(crate) fn hosts(&self) -> Arc<Hosts> {
        if let Some(hosts) =
            self.application.as_ref().and_then(|application| application.changed_hosts())
        {
            self.set_hosts(hosts);
        }
        Arc::clone(&self.hosts.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Switches to another URL. Transactions in flight finish on their connections.
    pub(crate) fn set_hosts(&self, hosts: Hosts) {
        *self.hosts.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(hosts);
    }

    pub(crate) async fn close(&self) {
        let state = std::mem::replace(
            &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner),
            State::Closed,
        );
        if let State::Open(_, pool) = state {
            pool.close().await;
        }
    }

    /// Begins a transaction that may last for `deadline`, and applies `settings` to it.
    pub(crate) async fn begin(
        &self,
        deadline: Duration,
        settings: &LocalSettings,
    ) -> Result<Tx, Fault> {
        Ok(self.begin_with(deadline, settings, "").await?.0)
    }

    /// Like [`Self::begin`], and returns the rows of the statement `first`, which is sent in the
    /// same message.
    pub(crate) async fn begin_with(
        &self,
        deadline: Duration,
        settings: &LocalSettings,
        first: &str,
    ) -> Result<(Tx, Vec<PgRow>), Fault> {
        self.start(Purpose::Transaction, deadline, settings, first).await
    }

    /// Runs and commits `statements` in one message, with the checks of [`Self::begin`]. They must
    /// return rows only if they find work.
    pub(crate) async fn poll(
        &self,
        settings: &LocalSettings,
        statements: &str,
    ) -> Result<Vec<PgRow>, Fault> {
        let (tx, rows) = self.start(Purpose::Poll, self.deadline, settings, statements).await?;
        tx.release();
        if let Some(turns) = &self.turns {
            // A poll counts as load only if it has found work.
            let transactions = u8::from(!rows.is_empty());
            turns.count(transactions, Instant::now());
        }
        Ok(rows)
    }

    /// Whether `sql` returns a row.
    /// It skips the checks of [`Self::begin`], so a standby may answer.
    pub(crate) async fn probe(&self, sql: String) -> Result<bool, Fault> {
        let (hosts, index, mut tx) = self.acquire(Purpose::Poll, self.deadline).await?;
        let row = tx.connection().fetch_optional(AssertSqlSafe(sql));
        let row = timeout(self.deadline, row).await;

        match row.unwrap_or_else(|_| Err(late())) {
            Ok(row) => {
                tx.release();
                Ok(row.is_some())
            }
            Err(error) => {
                drop(tx);
                Err(self.fail_over(&hosts, index, Fault::of_begin(error)).await)
            }
        }
    }

    async fn start(
        &self,
        purpose: Purpose,
        deadline: Duration,
        settings: &LocalSettings,
        first: &str,
    ) -> Result<(Tx, Vec<PgRow>), Fault> {
        let check_catalog = self.renew_if_read_only();
        let (hosts, index, mut tx) = self.acquire(purpose, deadline).await?;
        let limit = deadline.min(self.deadline);
        let begun = timeout(limit, async {
            let is_own = self.borrowed().is_none();
            let request = BeginRequest { purpose, is_own, check_catalog, settings, first };
            let begun = begin(&mut tx, &hosts, index, request).await?;
            if let Some(application) = self.handlers_application() {
                application.require_same_settings(tx.connection()).await?;
            }
            Ok(begun)
        });

        match begun.await.unwrap_or_else(|_| Err(late().into())) {
            Ok((read_only, rows)) => {
                self.read_only().seen |= read_only;
                Ok((tx, rows))
            }
            Err(fault) => {
                drop(tx);
                Err(self.fail_over(&hosts, index, fault).await)
            }
        }
    }

    fn read_only(&self) -> MutexGuard<'_, ReadOnlyWatch> {
        self.read_only.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether [`READ_ONLY_INTERVAL`] has passed, so that the caller must check the
    /// catalog. If so, it also drops the connections of a server that was found read-only
    /// meanwhile.
    fn renew_if_read_only(&self) -> bool {
        let mut watch = self.read_only();
        if watch.checked_at.is_some_and(|at| at.elapsed() < READ_ONLY_INTERVAL) {
            return false;
        }
        watch.checked_at = Some(Instant::now());
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::take(&mut watch.seen) && matches!(*state, State::Open(..)) {
            *state = State::Unused;
        }
        true
    }

    /// Short enough to report an unreachable server before a transaction's deadline.
    fn default_timeout(&self) -> Duration {
        self.deadline / 3
    }

    /// The time for getting a connection: the pool's wait, another caller's search and its own.
    pub(crate) fn longest_acquire(&self) -> Duration {
        let search = self.hosts().longest_search(self.default_timeout());
        search.saturating_mul(2).saturating_add(self.deadline)
    }

    /// Returns the current hosts, the index of the selected one, and a connection to it.
    async fn acquire(
        &self,
        purpose: Purpose,
        deadline: Duration,
    ) -> Result<(Arc<Hosts>, usize, Tx), Fault> {
        let turn = match &self.turns {
            Some(turns) => {
                // A poll is counted later, if it finds work.
                let transactions = u8::from(purpose == Purpose::Transaction);
                turns.take(transactions, Instant::now()).await
            }
            None => None,
        };

        let hosts = self.hosts();
        let index = match hosts.selected() {
            Some(index) => index,
            None => hosts.search(self.default_timeout()).await?,
        };

        let pool = self.pool_for(&hosts, index)?;
        let error = match pool.acquire(self.deadline).await {
            Ok(connection) => {
                let tx = Tx::new(connection, pool, turn, deadline, Arc::clone(&hosts));
                return Ok((hosts, index, tx));
            }
            Err(error) => error,
        };

        let unavailable = |reason: String| {
            format!("no connection to the database at {}: {reason}", hosts.endpoints[index])
        };

        if matches!(error, sqlx::Error::PoolTimedOut) {
            pool.note_timeout();

            // sqlx retries a refused connection until it times out and discards the reason, which
            // the search recovers.
            if hosts.search(self.default_timeout()).await? != index {
                return Err(primary_changed());
            }

            return Err(Fault::Unavailable(unavailable(format!(
                "none of the pool's {} connections became available within {:.1?}; look for slow transactions, or raise \
                 postgres.max-connections (in a Rust service, its number of connections)",
                pool.pool.options().get_max_connections(),
                pool.pool.options().get_acquire_timeout(),
            ))));
        }

        let reason = explain(&error);
        let fault = match Fault::from(error) {
            // PgBouncer reports a failed login with the SQLSTATE of a statement mix-up.
            Fault::Unavailable(_) | Fault::Pooled(_) => Fault::Unavailable(unavailable(reason)),
            fault => fault,
        };
        Err(self.fail_over(&hosts, index, fault).await)
    }

    /// Searches for the primary after a host failed before any work was done, and asks for a retry
    /// if it has moved.
    async fn fail_over(&self, hosts: &Hosts, failed: usize, fault: Fault) -> Fault {
        if hosts.endpoints.len() == 1 {
            return fault;
        }
        match hosts.search(self.default_timeout()).await {
            Ok(index) if index == failed => fault,
            Ok(_) => primary_changed(),
            Err(no_primary) => no_primary,
        }
    }

    /// The sqlx pool for a host. It replaces one that leads elsewhere, or that has lost places:
    /// slots that are stuck in a ping to a silent server.
    fn pool_for(&self, hosts: &Hosts, index: usize) -> sqlx::Result<Arc<RecentFirst>> {
        if let Some(pool) = self.borrowed() {
            return Ok(RecentFirst::borrowed(pool.clone()));
        }

        let route = hosts.endpoints[index].route()?;
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        match &*state {
            State::Closed => return Err(sqlx::Error::PoolClosed),
            State::Open(current, pool)
                if Arc::ptr_eq(current, &route) && !pool.has_lost_places() =>
            {
                return Ok(pool.clone());
            }
            State::Open(..) | State::Unused => {}
        }

        // The replaced pool closes when its last transaction ends.
        let pool = self.open(hosts, &route);
        *state = State::Open(route, pool.clone());
        Ok(pool)
    }

    fn open(&self, hosts: &Hosts, route: &Route) -> Arc<RecentFirst> {
        let wait = hosts.connect_timeout.unwrap_or_default();
        let mut options = self
            .options
            .clone()
            .acquire_timeout(wait.clamp(self.default_timeout(), self.deadline))
            .after_connect(|connection, _| {
                Box::pin(async move { connection.execute(KEEPALIVES).await.map(drop) })
            });

        let places = self.for_handlers.then(Arc::<Places>::default);
        if let Some(places) = &places {
            options = with_release_hook(options, Arc::clone(places), self.deadline / 2);
        }

        let pool = options.connect_lazy_with(with_cache(route.options.clone()));
        RecentFirst::new(pool, places, self.turns.as_ref().map_or(1, |turns| turns.connections))
    }
}

/// Counts each connection that a handler returns, and closes it unless it answers within `limit`.
fn with_release_hook(
    options: PgPoolOptions,
    places: Arc<Places>,
    limit: Duration,
) -> PgPoolOptions {
    // sqlx would close an expired connection without calling the hook, so the hook checks the age.
    let lifetime = options.get_max_lifetime().unwrap_or(Duration::MAX);

    options.max_lifetime(None).after_release(move |connection, meta| {
        let places = Arc::clone(&places);
        Box::pin(async move {
            let answered = ping(connection, limit).await;
            places.vacate();
            answered.map(|()| meta.age < lifetime)
        })
    })
}

/// Begins the transaction and checks the server's role and backend in the same round trip. Returns
/// whether the server's transactions are read-only by default, and the rows of `first`.
async fn begin(
    tx: &mut Tx,
    hosts: &Hosts,
    index: usize,
    request: BeginRequest<'_>,
) -> Result<(bool, Vec<PgRow>), Fault> {
    let BeginRequest { purpose, is_own, check_catalog, settings, first } = request;
    // A poll leaves the statement cache alone: it has already committed, so a pooler may have
    // changed the backend.
    let prepares = purpose == Purpose::Transaction;
    let catalog = if check_catalog { READ_ONLY_IN_CATALOG } else { "false" };
    let reuses = tx.reuses_statements();
    let reset = if prepares && !reuses { RESET } else { "" };
    let isolation = if is_own { "ISOLATION LEVEL READ COMMITTED" } else { "" };
    // The statements of one message are a transaction, which commits after the last.
    let start = if prepares { "BEGIN" } else { "SET TRANSACTION" };
    // READ WRITE alone rules out a standby, so a poll reads the server's settings only if they can
    // change something.
    let inspects = prepares || check_catalog || hosts.rejects_read_only;
    let mut select = settings.statement();
    if inspects {
        select += &format!(
            ", current_setting('default_transaction_read_only') = 'on' AS read_only, {catalog} AS in_catalog, {BACKEND}"
        );
    }
    let sql = format!("{reset}{start} {isolation} READ WRITE; {select}; {first}");

    // A new connection may reach the primary even at the same address, through DNS or a load
    // balancer.
    let demoted = |reason| Fault::Again(format!("{}: {reason}", hosts.endpoints[index]));
    let connection = tx.connection();
    let rows = connection.fetch_all(AssertSqlSafe(sql)).await.map_err(|error| {
        match error.as_database_error().and_then(|error| error.code()) {
            // A standby rejects READ WRITE as an unsupported feature.
            Some(code) if code == "0A000" => demoted(STANDBY),
            _ => Fault::of_begin(error),
        }
    })?;
    let mut rows = rows.into_iter();
    let row = rows.next().ok_or(sqlx::Error::RowNotFound)?;
    if !inspects {
        return Ok((false, rows.collect()));
    }

    let read_only: bool = Columns(&row).get("read_only")?;
    if hosts.rejects_read_only && read_only {
        return Err(demoted(READ_ONLY));
    }

    // Behind a pooler, cached statements may not exist on this backend. Either forget them, as
    // `RESET` did on the server, or verify that they are valid here.
    if prepares && !reuses {
        connection.clear_cached_statements().await?;
    } else if prepares && is_own {
        verify_backend(connection, &row).await?;
    }

    let read_only = read_only || Columns(&row).get("in_catalog")?;
    Ok((read_only, rows.collect()))
}

pub(super) async fn is_usable(
    connection: &mut PgConnection,
    idle: Duration,
    deadline: Duration,
) -> bool {
    idle < TRUSTED_IDLE || ping(connection, deadline / 4).await.is_ok()
}

async fn ping(connection: &mut PgConnection, limit: Duration) -> sqlx::Result<()> {
    timeout(limit, connection.ping()).await.unwrap_or_else(|_| Err(late()))
}

fn primary_changed() -> Fault {
    Fault::Again("the primary has changed".to_owned())
}
