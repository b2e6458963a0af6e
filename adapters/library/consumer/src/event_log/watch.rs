//! Polls the end offsets of all logs that a process reads, with one query. A *log* has a
//! destination's events in PostgreSQL, in place of a broker's topic.
//!
//! Invariant: an end is reported only while it is recent, so a database that does not answer never
//! looks like a log without new events.

use crate::source::SourceError;
use crate::time::Uptime;
use application_core::clock::Clock as _;
use application_core::inbox::consume::chain;
use application_core::inbox::ports::EventLog;
use application_core::relay::{FastPolls, Observation, RelayObserver};
use application_core::watchdog::Liveness;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The interval after a minute without events. It equals the relay's.
const IDLE_INTERVAL: Duration = Duration::from_millis(120);
/// The interval while polls fail.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long after it was due a poll's result counts as missing.
const OVERDUE: Duration = Duration::from_secs(5);

/// The latest ends of some destinations' logs.
pub struct LogWatch {
    /// In ascending order.
    destinations: Vec<String>,
    /// Replaces the adaptive interval.
    fixed_interval: Option<Duration>,
    /// Its receivers are woken only when an end changes.
    latest: watch::Sender<Poll>,
    /// Starts the next poll at once.
    published: Notify,
}

enum Poll {
    NotStarted,
    /// `ends` is in the order of the destinations.
    Read {
        ends: Vec<i64>,
        valid_until: Instant,
    },
    Failed(String),
}

impl LogWatch {
    pub fn new(mut destinations: Vec<String>, fixed_interval: Option<Duration>) -> Self {
        destinations.sort_unstable();
        destinations.dedup();
        Self {
            destinations,
            fixed_interval,
            latest: watch::Sender::new(Poll::NotStarted),
            published: Notify::new(),
        }
    }

    /// Polls until the future is dropped.
    pub async fn run(&self, store: &dyn EventLog, liveness: &Liveness) -> ! {
        let clock = Uptime::start();
        // This shortens the interval while events keep arriving.
        let mut polls = FastPolls::default();
        loop {
            let started = clock.now();
            let interval = match liveness.call(store.ends(&self.destinations)).await {
                Ok(ends) => {
                    if self.update(ends) {
                        polls.record_event(started);
                    } else {
                        polls.record_empty_poll(started.until(clock.now()));
                    }
                    self.fixed_interval.unwrap_or_else(|| polls.interval(started, IDLE_INTERVAL))
                }
                Err(error) => {
                    polls.record_failure();
                    self.latest.send_replace(Poll::Failed(chain(&error)));
                    RETRY_INTERVAL
                }
            };

            let _ = timeout(interval, self.published.notified()).await;
        }
    }

    /// Stores a poll's result, and returns whether any end has changed.
    fn update(&self, ends: Vec<i64>) -> bool {
        let valid_until = Instant::now() + self.fixed_interval.unwrap_or_default() + OVERDUE;
        self.latest.send_if_modified(|latest| {
            let has_changed = !matches!(latest, Poll::Read { ends: known, .. } if *known == ends);
            *latest = Poll::Read { ends, valid_until };
            has_changed
        })
    }

    /// The log's end at the last poll.
    pub(super) async fn end(&self, destination: &str) -> Result<i64, SourceError> {
        let mut latest = self.latest.subscribe();
        let has_started = |poll: &Poll| !matches!(poll, Poll::NotStarted);
        let _ = timeout(OVERDUE, async { latest.wait_for(has_started).await.map(drop) }).await;
        self.end_in(&latest.borrow(), destination)
    }

    /// Completes once the log has an event at `offset` or later.
    pub(super) async fn reaches(&self, destination: &str, offset: i64) {
        let has_more = |poll: &Poll| self.end_in(poll, destination).is_ok_and(|end| end > offset);
        drop(self.latest.subscribe().wait_for(has_more).await);
    }

    fn end_in(&self, poll: &Poll, destination: &str) -> Result<i64, SourceError> {
        let cause = match poll {
            Poll::Read { ends, valid_until } if Instant::now() < *valid_until => {
                let place =
                    self.destinations.binary_search_by(|name| name.as_str().cmp(destination));
                match place.ok().and_then(|place| ends.get(place)) {
                    Some(end) => return Ok(*end),
                    None => "this process does not poll it",
                }
            }
            Poll::Read { .. } | Poll::NotStarted => "the database does not answer",
            Poll::Failed(reason) => reason,
        };
        Err(SourceError::unavailable(format_args!("cannot read the log of {destination}: {cause}")))
    }
}

/// Saves the wait for the next poll when this process's relay has published events.
impl RelayObserver for LogWatch {
    fn observe(&self, observation: Observation) {
        if matches!(observation, Observation::Recorded { .. }) {
            self.published.notify_one();
        }
    }
}
