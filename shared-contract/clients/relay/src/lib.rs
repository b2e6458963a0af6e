//! Runs `countersign serve` inside your service: the relay, the subscriptions, the operator API and
//! every background job.
//!
//! ```no_run
//! # async fn example() -> Result<(), countersign_relay::Error> {
//! let stop = async { drop(tokio::signal::ctrl_c().await) };
//! countersign_relay::run("countersign.toml", stop).await?;
//! # Ok(())
//! # }
//! ```
//!
//! It installs no signal handler, panic hook, logger or crypto provider, and it changes no resource
//! limit. It logs through your global `tracing` subscriber. Run `countersign migrate` and
//! `countersign contracts publish` before it starts.
//!
//! This crate pins sqlx and rdkafka to the exact versions that a production profile requires.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The usual stack of a main thread, on which `countersign serve` runs the same code.
const STACK_BYTES: usize = 8 << 20;
/// How long to wait for tasks that are blocked on an unresponsive connection after the relay has
/// stopped.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the relay is not running. Pending events stay in the outbox.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The profile or the database is not usable, or one of the relay's tasks has died.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
    /// The operating system refused a thread or a file descriptor.
    #[error("cannot start the relay's threads")]
    Threads(#[from] std::io::Error),
    /// The relay's main thread panicked.
    #[error("the relay panicked; see runbooks/TASK_FAILED.md")]
    Panicked,
}

/// Runs a profile (a configuration file) until `stop` completes, and then waits up to 25 seconds
/// for the batches in flight. Dropping the future stops the relay in the same way, in the
/// background.
///
/// The relay has its own threads, so a handler that blocks your runtime does not delay events.
///
/// # Errors
/// See [`Error`]. An outage of PostgreSQL or the broker is not an error, because the relay waits
/// for it to end.
pub async fn run(profile: impl Into<PathBuf>, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let profile = profile.into();
    // Nothing is sent on this channel. Dropping `running` tells the relay to stop.
    let (running, stopped) = watch::channel(());
    let (report, mut ended) = oneshot::channel();
    let serve = move || -> Result<(), Error> {
        let runtime = tokio::runtime::Runtime::new()?;
        let result = runtime.block_on(app_bootstrap::commands::serve_in_service(&profile, stopped));
        runtime.shutdown_timeout(CLEANUP_TIMEOUT);
        result.map_err(|error| Error::Failed(error.into()))
    };

    std::thread::Builder::new()
        .name("countersign".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || drop(report.send(serve())))?;

    let result = tokio::select! {
        result = &mut ended => result,
        () = stop => {
            drop(running);
            ended.await
        }
    };
    // The thread drops `report` without a result only if it panics.
    result.unwrap_or(Err(Error::Panicked))
}
