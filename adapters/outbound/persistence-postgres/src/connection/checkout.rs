//! Keeps a silent server from shrinking a pool.
//!
//! sqlx pings each returned connection without a timeout, and the connection keeps its *place*,
//! one of the pool's limited slots, meanwhile.
//!
//! A [`Checkout`] gives that ping a deadline. A handler's `sqlx::Transaction` cannot be wrapped, so
//! [`Places`] detects the places that it has lost, and the pool is then replaced. A *handler* is
//! the application's function that applies a consumed event.

use sqlx::pool::PoolConnection;
use sqlx::{PgConnection, PgPool, Postgres};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// A ping that takes longer counts as lost. A mistake only costs new connections.
const LONGEST_PING: Duration = Duration::from_secs(1);

const CONNECTION_IS_PRESENT: &str = "only a method that consumes the checkout takes its connection";

/// A connection from a pool. Dropping it returns the connection, or closes it after the deadline.
pub(crate) struct Checkout {
    connection: Option<PoolConnection<Postgres>>,
    return_deadline: Duration,
    /// The count that includes this connection, if it is from a pool of handlers' connections.
    places: Option<Arc<Places>>,
}

/// Counts the connections of a handlers' pool from their checkout until sqlx's last ping begins.
#[derive(Default)]
pub(super) struct Places(Mutex<Usage>);

#[derive(Default)]
struct Usage {
    in_use: usize,
    /// When a connection last went out of use, which is when its ping begins.
    last_vacated: Option<Instant>,
}

impl Checkout {
    pub(super) fn new(
        connection: PoolConnection<Postgres>,
        return_deadline: Duration,
        places: Option<Arc<Places>>,
    ) -> Self {
        if let Some(places) = &places {
            places.usage().in_use += 1;
        }
        Self { connection: Some(connection), return_deadline, places }
    }

    /// Hands the connection over to a `sqlx::Transaction`, which returns it without a deadline.
    pub(crate) fn into_inner(mut self) -> PoolConnection<Postgres> {
        self.connection.take().expect(CONNECTION_IS_PRESENT)
    }

    /// Closes the connection in the background, with a message to the server.
    pub(crate) fn close(self) {
        self.vacate();
        self.into_inner().close_on_drop();
    }

    /// Closes the socket at once. This needs no runtime.
    pub(super) fn discard(self) {
        self.vacate();
        drop(self.into_inner().detach());
    }

    fn vacate(&self) {
        if let Some(places) = &self.places {
            places.vacate();
        }
    }
}

impl Deref for Checkout {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        self.connection.as_ref().expect(CONNECTION_IS_PRESENT)
    }
}

impl DerefMut for Checkout {
    fn deref_mut(&mut self) -> &mut PgConnection {
        self.connection.as_mut().expect(CONNECTION_IS_PRESENT)
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else {
            return;
        };

        if let Ok(runtime) = Handle::try_current() {
            let deadline = self.return_deadline;
            let returning = connection.return_to_pool();
            runtime.spawn(async move { timeout(deadline, returning).await });
        } else {
            self.vacate();
            drop(connection.detach());
        }
    }
}

impl Places {
    /// Records that a connection was closed, or has passed the pool's `after_release` hook.
    pub(super) fn vacate(&self) {
        let mut usage = self.usage();
        usage.in_use = usage.in_use.saturating_sub(1);
        usage.last_vacated = Some(Instant::now());
    }

    /// Whether `pool` has more connections than are idle, in use or logging in, of which there are
    /// at most `logins`. The others are in a ping, so they count as lost only if no ping has begun
    /// recently.
    pub(super) fn any_lost(&self, pool: &PgPool, logins: usize) -> bool {
        let usage = self.usage();
        let pings_are_overdue = usage.last_vacated.is_some_and(|at| at.elapsed() > LONGEST_PING);
        pings_are_overdue && pool.size() as usize > pool.num_idle() + usage.in_use + logins
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
