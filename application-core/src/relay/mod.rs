//! The relay: fetches pending events from its lanes, sends them in batches and records the results.
//!
//! `docs/guides/concepts.md` defines lanes, leases and batches.
//!
//! Invariant: a batch is stored before its first record is sent, and an event stays pending until
//! the broker acknowledges it or it is marked as failed. After an interruption, a lane restarts at
//! its first pending event.

pub mod best_effort;
mod cadence;
mod check;
mod fast_polls;
mod id;
mod lane;
mod log_producer;
mod observe;
pub mod ports;
pub(crate) mod render;
mod worker;

pub use cadence::Polling;
pub(crate) use cadence::appending_job_tick;
pub use check::GIVE_UP_AFTER;
pub use fast_polls::FastPolls;
pub use log_producer::LogProducer;
pub use observe::{Observation, RelayObserver, Times};

use crate::clock::{Clock, Timer};
use crate::relay::ports::{Contracts, RelayBroker, RelayStore};
use crate::signal::Signal;
use crate::stop::with_stop;
use crate::watchdog::Liveness;
use domain_core::identity::ClaimToken;
use domain_core::lane::Limits;
use std::sync::Arc;
use std::time::Duration;

/// Tunable limits and intervals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// The batch size and backoff of each lane.
    pub limits: Limits,
    /// The poll interval. With [`Polling::Adaptive`], it applies only while the relay has a
    /// backlog.
    pub poll_interval: Duration,
    /// How long a worker keeps a lane without renewing its lease.
    pub lease: Duration,
}

/// One worker: all its lanes in one loop.
pub struct Relay {
    /// The outbox.
    pub store: Arc<dyn RelayStore>,
    /// The broker that events are published to.
    pub broker: Arc<dyn RelayBroker>,
    /// The contracts that events are validated against.
    pub contracts: Arc<dyn Contracts>,
    /// The monotonic clock.
    pub clock: Arc<dyn Clock>,
    /// The timer for polls and backoff.
    pub timer: Arc<dyn Timer>,
    /// Receives observations for logs, metrics and readiness.
    pub observer: Arc<dyn RelayObserver>,
    /// The worker's name, as operators see it.
    pub worker: String,
    /// How many workers share the process and its name.
    pub workers: i16,
    /// Fences its writes; drawn at random for each start.
    pub token: ClaimToken,
    /// Tunable limits and intervals.
    pub settings: Settings,
}

impl Relay {
    /// Relays until `stop` completes, then finishes in-flight batches and releases its lanes. That
    /// waits for an unavailable store, so the caller should set a deadline. Dropping the future at
    /// any point loses nothing: the lease expires and another worker takes over.
    pub async fn run(&self, stop: impl Future<Output = ()> + Send) {
        self.run_watched(Polling::Fixed, &Liveness::default(), &Signal::default(), stop).await;
    }

    /// Like [`Self::run`] with a choice of polling. Tells `liveness` of each finished call, for a
    /// watchdog. With [`Polling::Adaptive`], raising `appended` starts the next cycle early.
    pub async fn run_watched(
        &self,
        polling: Polling,
        liveness: &Liveness,
        appended: &Signal,
        stop: impl Future<Output = ()> + Send,
    ) {
        let worker = worker::Worker::new(self, polling, liveness, appended);
        with_stop(stop, |stopped| worker.run(stopped)).await;
    }
}
