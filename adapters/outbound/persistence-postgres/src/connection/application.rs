//! An application's own pool, on which its handlers run or from which their connections are copied.
//!
//! A *handler* is the application's function that applies a consumed event in a transaction.
//!
//! Connect options are only part of a session. A pool's `after_connect` hook can also set a role, a
//! search path and an isolation level, on which row security and the handler's table names depend.

use super::Hosts;
use crate::columns::from_row;
use crate::errors::Fault;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Executor as _, FromRow as _, PgConnection, PgPool};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::OnceCell;

/// How long the first handler waits for the settings of the application's pool.
const COMPARISON_DEADLINE: Duration = Duration::from_secs(2);

/// The application's pool, and the connect options that were last copied from it.
pub(crate) struct Application {
    /// The pool, if handlers run on it.
    pub(super) shared: Option<PgPool>,
    /// Otherwise the pool, whose session is compared with the first handler's.
    separate: Option<PgPool>,
    /// The result of that comparison: why no handler may run, if none may.
    refusal: OnceCell<Option<String>>,
    /// The options that our own connections use.
    options: Mutex<Arc<PgConnectOptions>>,
}

impl Application {
    /// With `runs_handlers`, handlers take their connections from `pool`. Otherwise they use
    /// separate connections with its options.
    pub(crate) fn new(pool: &PgPool, runs_handlers: bool) -> Self {
        Self {
            shared: runs_handlers.then(|| pool.clone()),
            separate: (!runs_handlers).then(|| pool.clone()),
            refusal: OnceCell::new(),
            options: Mutex::new(pool.connect_options()),
        }
    }

    pub(crate) fn hosts(&self) -> Hosts {
        PgConnectOptions::clone(&lock(&self.options)).into()
    }

    /// The new hosts, once after each change of a shared pool's options, such as a new password.
    pub(super) fn changed_hosts(&self) -> Option<Hosts> {
        let current = self.shared.as_ref()?.connect_options();
        let previous = std::mem::replace(&mut *lock(&self.options), Arc::clone(&current));
        (!Arc::ptr_eq(&previous, &current)).then(|| self.hosts())
    }

    /// Lets handlers run whatever the settings of the pool's sessions are.
    pub(crate) fn ignore_settings(&self) {
        // It fails only if this was called before.
        drop(self.refusal.set(None));
    }

    /// Refuses a handler's transaction if it has another role or search path than one of the
    /// application's would have.
    pub(super) async fn require_same_settings(
        &self,
        handler: &mut PgConnection,
    ) -> Result<(), Fault> {
        let Some(pool) = &self.separate else {
            return Ok(());
        };

        match self.refusal.get_or_try_init(|| compare(pool, handler)).await? {
            Some(refusal) => Err(Fault::Unready(refusal.clone())),
            None => Ok(()),
        }
    }
}

/// Returns why a handler must not run on this connection, if that is certain.
async fn compare(pool: &PgPool, handler: &mut PgConnection) -> sqlx::Result<Option<String>> {
    let actual = settings(handler).await?;

    // The pool may be busy or closed, so a copy with the same hooks opens the connection.
    let options = PgConnectOptions::clone(&pool.connect_options());
    let copy = pool.options().clone().min_connections(0).connect_lazy_with(options);
    let expected = async { settings(&mut copy.acquire().await?.detach()).await };
    let Ok(Ok(expected)) = tokio::time::timeout(COMPARISON_DEADLINE, expected).await else {
        tracing::warn!("could not compare the handlers' role and search path with the pool's");
        return Ok(None);
    };

    if expected.isolation != actual.isolation {
        tracing::warn!(
            pool = expected.isolation,
            handlers = actual.isolation,
            "handlers run on separate connections, without the pool's isolation level; \
             use `with_pool` to run them on the pool"
        );
    }

    let differences: Vec<_> = [
        ("role", expected.role, actual.role),
        ("search path", expected.search_path, actual.search_path),
    ]
    .into_iter()
    .filter(|(_, pool, handlers)| pool != handlers)
    .map(|(setting, pool, handlers)| format!("the {setting} {handlers} instead of {pool}"))
    .collect();
    Ok((!differences.is_empty()).then(|| {
        format!(
            "handlers would run on separate connections, with {}; use `with_pool` to run them on \
             the pool, or call `ignore_pool_settings` if the difference is intended",
            differences.join(" and ")
        )
    }))
}

/// Whether the pool's transactions read from one snapshot, as at REPEATABLE READ and SERIALIZABLE.
pub(super) async fn has_snapshot_isolation(pool: &PgPool) -> sqlx::Result<bool> {
    let settings = settings(&mut *pool.acquire().await?).await?;
    // The other two levels are `read committed` and `read uncommitted`.
    Ok(!settings.isolation.starts_with("read "))
}

/// The settings of a connection that change what a handler's statements do.
struct Settings {
    role: String,
    search_path: String,
    isolation: String,
}
from_row!(Settings: role, search_path, isolation);

async fn settings(connection: &mut PgConnection) -> sqlx::Result<Settings> {
    let read = "SELECT current_user::text AS role, current_schemas(false)::text AS search_path, \
                       current_setting('transaction_isolation') AS isolation";
    Settings::from_row(&connection.fetch_one(read).await?)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
