//! An application's own pool, on which its handlers run or from which their connections are copied.
//!
//! A *handler* is the application's function that applies a consumed event in a transaction.
//!
//! Connect options are only part of a session. A pool's `after_connect` hook can also set a role, a
//! search path and an isolation level, on which row security and the handler's table names depend.

use super::Hosts;
use crate::columns::from_row;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Executor as _, FromRow as _, PgConnection, PgPool};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The application's pool, and the connect options that were last copied from it.
pub(crate) struct Application {
    /// The pool, if handlers run on it.
    pub(super) shared: Option<PgPool>,
    /// Otherwise the pool, until its session has been compared with a handler's.
    unchecked: Mutex<Option<PgPool>>,
    /// The options that our own connections use.
    options: Mutex<Arc<PgConnectOptions>>,
}

impl Application {
    /// With `runs_handlers`, handlers take their connections from `pool`. Otherwise they use
    /// separate connections with its options.
    pub(crate) fn new(pool: &PgPool, runs_handlers: bool) -> Self {
        Self {
            shared: runs_handlers.then(|| pool.clone()),
            unchecked: Mutex::new((!runs_handlers).then(|| pool.clone())),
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

    /// Warns once if a handler's transaction has other settings than one of the application's would
    /// have.
    pub(super) async fn compare_once(&self, handler: &mut PgConnection) -> sqlx::Result<()> {
        let Some(pool) = lock(&self.unchecked).take() else {
            return Ok(());
        };

        let actual = settings(handler).await?;
        // The pool may be busy or closed, which must not delay the handler.
        tokio::spawn(async move {
            let expected = settings(&mut *pool.acquire().await?).await?;
            for (setting, pool, handlers) in [
                ("role", expected.role, actual.role),
                ("search path", expected.search_path, actual.search_path),
                ("isolation level", expected.isolation, actual.isolation),
            ] {
                if pool != handlers {
                    tracing::warn!(
                        setting,
                        pool,
                        handlers,
                        "handlers run on separate connections, where a setting differs from the pool's; use `with_pool` \
                         to run them on the pool"
                    );
                }
            }
            Ok::<_, sqlx::Error>(())
        });
        Ok(())
    }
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
    let read = "SELECT current_user::text AS role, current_setting('search_path') AS search_path, \
                       current_setting('transaction_isolation') AS isolation";
    Settings::from_row(&connection.fetch_one(read).await?)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
