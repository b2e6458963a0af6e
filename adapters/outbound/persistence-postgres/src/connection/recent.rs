//! Keeps a pool's most recently used connections for its next transactions.
//!
//! sqlx pings a connection on every release and rotates through all of them. That adds a round trip
//! to each of the relay's transactions, and runs them on backends with cold caches.
//!
//! A task that sqlx has told to connect ignores the connections that are freed meanwhile. On a
//! server without a free slot it would wait until its timeout, so it takes whichever comes first.
//!
//! Invariant: no connection is kept while a task waits for the pool, which might have no other.

use super::checkout::{Checkout, Places};
use super::endpoint::with_current_certificates;
use super::pool::{LONGEST_IDLE, is_usable};
use sqlx::pool::PoolConnection;
use sqlx::{PgPool, Postgres};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{interval, sleep_until, timeout};

/// How long a task waits for sqlx alone, and how often it then looks for an idle connection.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A sqlx pool that hands out its most recently used connection first.
pub(crate) struct RecentFirst {
    pub(super) pool: PgPool,
    /// Detects lost *places*: slots of the pool that are stuck in sqlx's ping to a silent server.
    /// It is present only for our own pool of connections for *handlers*, the application's
    /// functions that apply consumed events.
    places: Option<Arc<Places>>,
    /// How many idle connections are kept here instead of being returned to sqlx.
    most_kept: usize,
    /// Limits the logins that continue after their task has taken a freed connection.
    /// `None` for an application's pool.
    background_logins: Option<Arc<Semaphore>>,
    /// Held by the one waiting task that looks for an idle connection.
    poller: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Idle connections with the times of their release. The most recently used is last.
    kept: Vec<(Checkout, Instant)>,
    /// How many tasks are inside `acquire`.
    waiting: usize,
    /// The tasks that sqlx has not served within [`POLL_INTERVAL`], oldest first. A released
    /// connection is sent to the first of them.
    overdue: VecDeque<oneshot::Sender<Checkout>>,
    /// Set by [`RecentFirst::note_timeout`], and never cleared.
    has_lost_places: bool,
    closed: bool,
}

/// Counts a task as waiting until it has a connection or is cancelled.
struct Waiting<'p>(&'p RecentFirst);

impl RecentFirst {
    pub(super) fn new(pool: PgPool, places: Option<Arc<Places>>, most_kept: usize) -> Arc<Self> {
        let logins = pool.options().get_max_connections() as usize;
        Arc::new(Self {
            pool,
            places,
            most_kept,
            background_logins: Some(Arc::new(Semaphore::new(logins))),
            poller: tokio::sync::Mutex::default(),
            state: Mutex::default(),
        })
    }

    /// For one transaction on an application's pool, whose hooks must see every connection that is
    /// taken.
    pub(super) fn borrowed(pool: PgPool) -> Arc<Self> {
        Arc::new(Self {
            pool,
            places: None,
            most_kept: 1,
            background_logins: None,
            poller: tokio::sync::Mutex::default(),
            state: Mutex::default(),
        })
    }

    /// Whether the pool has shrunk for good, and must be replaced.
    pub(super) fn has_lost_places(&self) -> bool {
        let (Some(places), Some(logins)) = (&self.places, &self.background_logins) else {
            return false;
        };

        let in_background =
            self.pool.options().get_max_connections() as usize - logins.available_permits();
        let state = self.state();
        state.has_lost_places || places.any_lost(&self.pool, state.waiting + in_background)
    }

    /// Records that a task has waited in vain. Any waiting task may be logging in, so a steady
    /// queue of them would otherwise hide the lost places.
    pub(super) fn note_timeout(&self) {
        if self.places.as_ref().is_some_and(|places| places.any_lost(&self.pool, 0)) {
            self.state().has_lost_places = true;
        }
    }

    /// Takes a kept connection, or else one from sqlx. If sqlx is slow, it takes the first that
    /// becomes free. `deadline` bounds the connection's pings.
    pub(super) async fn acquire(&self, deadline: Duration) -> sqlx::Result<Checkout> {
        let (kept, _waiting) = {
            let mut state = self.state();
            state.waiting += 1;
            (state.kept.pop(), Waiting(self))
        };

        if let Some((mut connection, since)) = kept {
            let idle = since.elapsed();
            if idle < LONGEST_IDLE && is_usable(&mut connection, idle, deadline).await {
                return Ok(connection);
            }
            connection.discard();
        }

        // An application's pool is used as it is.
        let Some(logins) = &self.background_logins else {
            return self.check_out(deadline).await;
        };

        let options = with_current_certificates(&self.pool.connect_options())?;
        self.pool.set_connect_options(options);
        let mut attempt = Box::pin(self.check_out(deadline));
        if let Ok(result) = timeout(POLL_INTERVAL, &mut attempt).await {
            return result;
        }

        // sqlx is slow, perhaps because it is logging in. Race the attempt against a connection
        // that is released here, or becomes idle in sqlx.
        let (sender, mut receiver) = oneshot::channel();
        self.state().overdue.retain(|task| !task.is_closed());
        self.state().overdue.push_back(sender);

        let connection = loop {
            let mut idle = tokio::select! {
                biased;
                Ok(connection) = &mut receiver => break connection,
                result = &mut attempt => return result,
                idle = self.next_idle() => Checkout::new(idle, deadline, self.places.clone()),
            };
            // Its idle time is unknown, and the maximum forces a ping.
            if is_usable(&mut idle, Duration::MAX, deadline).await {
                break idle;
            }
            idle.discard();
        };

        // Let the attempt finish in the background, which leaves its connection in the pool. The
        // pool could not grow if every slow login were cancelled.
        if let Ok(permit) = Arc::clone(logins).try_acquire_owned() {
            let mut closed = self.pool.close_event();
            tokio::spawn(async move { drop((closed.do_until(attempt).await, permit)) });
        }
        Ok(connection)
    }

    /// Takes a connection from sqlx. The future can outlive its caller.
    fn check_out(
        &self,
        deadline: Duration,
    ) -> impl Future<Output = sqlx::Result<Checkout>> + use<> {
        let pool = self.pool.clone();
        let places = self.places.clone();
        async move { Ok(Checkout::new(acquire_with_retries(pool).await?, deadline, places)) }
    }

    /// Polls sqlx until it has an idle connection. Handlers return their connections to sqlx, which
    /// notifies only the tasks that have not begun to connect.
    async fn next_idle(&self) -> PoolConnection<Postgres> {
        let _poller = self.poller.lock().await;
        let mut poll = interval(POLL_INTERVAL);
        loop {
            poll.tick().await;
            if let Some(connection) = self.pool.try_acquire() {
                return connection;
            }
        }
    }

    /// Takes back a connection that has no open transaction.
    pub(crate) fn release(&self, mut connection: Checkout) {
        let mut state = self.state();
        while let Some(task) = state.overdue.pop_front() {
            match task.send(connection) {
                Ok(()) => return,
                Err(unwanted) => connection = unwanted,
            }
        }

        // A connection that is not kept goes back to sqlx when it is dropped.
        if state.waiting == 0 && !state.closed {
            if state.kept.len() == self.most_kept {
                state.kept.remove(0);
            }
            state.kept.push((connection, Instant::now()));
        }
    }

    pub(super) async fn close(&self) {
        {
            let mut state = self.state();
            (state.kept, state.closed) = (Vec::new(), true);
        }
        self.pool.close().await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// sqlx retries a login to a full server.
/// PgBouncer has no SQLSTATE for being full, so that case is retried here.
async fn acquire_with_retries(pool: PgPool) -> sqlx::Result<PoolConnection<Postgres>> {
    let limit = pool.options().get_acquire_timeout();
    let start = Instant::now();
    let mut backoff = POLL_INTERVAL;
    loop {
        match pool.acquire().await {
            Err(sqlx::Error::Database(error))
                if error.message().starts_with("no more connections allowed")
                    && start.elapsed() + backoff < limit => {}
            result => return result,
        }
        sleep_until((Instant::now() + backoff).into()).await;
        backoff = (2 * backoff).min(limit / 5);
    }
}

impl Drop for RecentFirst {
    fn drop(&mut self) {
        // Returning the connection to the pool would need a runtime, and there may be none.
        for (connection, _) in self.state().kept.drain(..) {
            connection.discard();
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state().waiting -= 1;
    }
}
