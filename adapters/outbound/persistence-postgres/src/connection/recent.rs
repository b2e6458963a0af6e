//! Keeps a pool's most recently used connections for its next transactions.
//!
//! sqlx pings a connection on every release and rotates through all of them. That adds a round trip to each of the
//! relay's transactions, and runs them on backends with cold caches.
//!
//! Invariant: no connection is kept while a task waits for the pool, which might have no other.

use super::pool::{LONGEST_IDLE, is_usable};
use sqlx::pool::PoolConnection;
use sqlx::{PgPool, Postgres};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

type Connection = PoolConnection<Postgres>;

/// A sqlx pool that hands out its most recently used connection first.
pub(crate) struct RecentFirst {
    pub(super) pool: PgPool,
    most_kept: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The most recently used is last.
    kept: Vec<(Connection, Instant)>,
    waiting: usize,
    closed: bool,
}

/// Counts a task as waiting until it has a connection or is cancelled.
struct Waiting<'p>(&'p RecentFirst);

impl RecentFirst {
    pub(super) fn new(pool: PgPool, most_kept: usize) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self {
            pool,
            most_kept,
            state,
        })
    }

    pub(super) async fn acquire(&self, deadline: Duration) -> sqlx::Result<Connection> {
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
            drop(connection.detach());
        }
        self.pool.acquire().await
    }

    /// Takes back a connection that has no open transaction.
    pub(crate) fn release(&self, connection: Connection) {
        let mut state = self.state();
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

impl Drop for RecentFirst {
    fn drop(&mut self) {
        // Returning the connection to the pool would need a runtime, and there may be none.
        for (connection, _) in self.state().kept.drain(..) {
            drop(connection.detach());
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state().waiting -= 1;
    }
}
