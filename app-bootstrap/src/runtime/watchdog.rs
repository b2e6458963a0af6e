//! Stops `serve` when the relay or a background job is stuck, so that the process is restarted.
//!
//! Invariant: a limit exceeds the longest pause of a task plus the longest call that follows it.

use super::database::Stores;
use super::intervals;
use super::lifecycle::Runtime;
use super::process::ProcessTimer;
use application_core::watchdog::Limits;
use outbound_persistence_postgres::PostgresStore;
use std::time::Duration;

/// The longest that a healthy task sleeps: the interval of the retention job, and the most that
/// `relay.poll-interval` allows.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);

/// Covers a busy machine, and the calls that have a few transactions.
const MARGIN: Duration = Duration::from_mins(2);

/// The deadline of an erasure's transaction, and the most that `kafka.timeout` allows. A broker
/// call has fewer requests than a transaction has attempts, so one limit covers both.
const LONG_DEADLINE: Duration = Duration::from_mins(2);

impl Runtime {
    /// Starts the task that fails when another is stuck.
    pub(crate) fn spawn_watchdog(&mut self, stores: &Stores) {
        let health = self.health.clone();
        let stores = stores.clone();
        let stopped = self.supervisor.stopped();

        self.supervisor.spawn_worker("watchdog", async move {
            tokio::select! {
                () = stopped => Ok(()),
                stuck = health.watchdog().run(&ProcessTimer, || limits(&stores)) => Err(stuck.into()),
            }
        });
    }
}

/// The time without progress after which a task counts as stuck: one limit for ordinary calls, and
/// one for those with [`LONG_DEADLINE`].
fn limits(stores: &Stores) -> Limits {
    match intervals::watchdog_limit() {
        // A test has shortened the limit. The real limits have about the same ratio.
        Some(shortened) => Limits::new(shortened, 3 * shortened),
        None => Limits::new(limit(stores, PostgresStore::DEADLINE), limit(stores, LONG_DEADLINE)),
    }
}

/// The limit for a task whose transactions have this deadline.
fn limit(stores: &Stores, deadline: Duration) -> Duration {
    let call = stores.relay.longest_call(deadline).max(stores.operators.longest_call(deadline));
    call.saturating_add(LONGEST_PAUSE + MARGIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use outbound_persistence_postgres::TlsPolicy;
    use std::sync::Arc;

    #[test]
    fn the_limits_grow_with_each_hosts_connect_timeout() {
        // Each case has the ordinary and the long limit, in whole minutes. They are the pause and
        // the margin, plus 11 attempts of a transaction, each of which may search the hosts twice.
        for (url, minutes) in
            [("postgres://a/shop", [9, 29]), ("postgres://a,b,c/shop?connect_timeout=60", [73, 94])]
        {
            let stores =
                Stores::shared(&Arc::new(PostgresStore::at(url, TlsPolicy::Optional, 1).unwrap()));
            let limits =
                [PostgresStore::DEADLINE, LONG_DEADLINE].map(|deadline| limit(&stores, deadline));
            assert_eq!(limits.map(|limit| limit.as_secs() / 60), minutes, "{url}");
        }
    }
}
