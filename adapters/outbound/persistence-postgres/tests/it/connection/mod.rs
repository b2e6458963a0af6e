//! URLs, TLS and failover on real servers.

mod authentication;
mod environment;
mod failover;
mod full_server;
mod inbox;
pub(crate) mod server;
mod shared_pool;
mod tls;
mod urls;

use application_core::inbox::ports::{ApplyError, Inbox as _};
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::Answer;
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use std::fmt::Debug;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Runs a command that must succeed and returns its output.
fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{command:?}: {stdout}{stderr}");
    stdout.into_owned()
}

/// Retries until the attempt succeeds.
async fn eventually<T, E: Debug>(attempt: impl AsyncFn() -> Result<T, E>) -> T {
    let deadline = Instant::now() + Duration::from_secs(90);
    let mut poll = tokio::time::interval(Duration::from_millis(50));
    loop {
        poll.tick().await;
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
        }
    }
}

/// A consumer's inbox, which records the events that it has applied. Its handler does nothing.
pub(crate) fn inbox(store: &PostgresStore) -> PostgresInbox {
    let (connections, max_stored_records) = (2, 100);
    store.inbox(
        consumer("a"),
        Arc::new(|tx, _| Box::pin(async { Ok(tx) })),
        connections,
        max_stored_records,
    )
}

/// Applies one event with this id, under the ordering key `k` and at offset 1.
pub(crate) async fn apply(inbox: &PostgresInbox, id: &str) -> Result<Answer, ApplyError> {
    Ok(inbox.apply(&[Arc::new(event(id, "k", 1))]).await?.remove(0))
}

/// An error's message with those of its sources.
fn message(error: &dyn std::error::Error) -> String {
    format!("{error}: {}", error.source().map(message).unwrap_or_default())
}
