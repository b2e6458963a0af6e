//! Polls the end offsets of all logs that a process reads, with one query. A *log* has a
//! destination's events in PostgreSQL, in place of a broker's topic.
//!
//! It polls quickly only while this process reads a log that another one writes. Its own relay
//! tells it of each write.
//!
//! Invariant: an end is reported only while it is recent, so a database that does not answer never
//! looks like a log without new events.

use crate::source::SourceError;
use crate::sync::lock;
use crate::time::Uptime;
use application_core::clock::Clock as _;
use application_core::inbox::consume::chain;
use application_core::inbox::ports::EventLog;
use application_core::relay::{FastPolls, Observation, RelayObserver};
use application_core::watchdog::Liveness;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The interval after a minute without events. It equals the relay's.
const IDLE_INTERVAL: Duration = Duration::from_millis(120);
/// The interval while no reader depends on the poll to find events.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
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
    wake_up: Notify,
    /// The destinations of which this process's relay has a lane.
    written_here: Mutex<Vec<String>>,
    /// The destination of each reader in this process.
    read_here: Mutex<Vec<String>>,
}

/// Counts as a reader of a log until it is dropped.
pub(super) struct Reading<'a> {
    watch: &'a LogWatch,
    destination: &'a str,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let mut read_here = lock(&self.watch.read_here);
        if let Some(index) = read_here.iter().position(|name| name == self.destination) {
            read_here.swap_remove(index);
        }
    }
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
            wake_up: Notify::new(),
            written_here: Mutex::default(),
            read_here: Mutex::default(),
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
                    if self.awaits_another_process() {
                        self.fixed_interval
                            .unwrap_or_else(|| polls.interval(started, IDLE_INTERVAL))
                    } else {
                        SLOW_INTERVAL
                    }
                }
                Err(error) => {
                    polls.record_failure();
                    self.latest.send_replace(Poll::Failed(chain(&error)));
                    RETRY_INTERVAL
                }
            };

            let _ = timeout(interval, self.wake_up.notified()).await;
        }
    }

    pub(super) fn start_reading<'a>(&'a self, destination: &'a str) -> Reading<'a> {
        lock(&self.read_here).push(destination.to_owned());
        self.wake_up.notify_one();
        Reading { watch: self, destination }
    }

    fn awaits_another_process(&self) -> bool {
        let written_here = lock(&self.written_here);
        lock(&self.read_here).iter().any(|name| !written_here.contains(name))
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

/// Polls at once when this process's relay has published events, or its lanes have changed.
impl RelayObserver for LogWatch {
    fn observe(&self, observation: Observation) {
        match observation {
            Observation::Recorded { .. } => {}
            Observation::Lanes(lanes) => {
                let destinations = lanes.iter().map(|lane| lane.destination.to_string());
                *lock(&self.written_here) = destinations.collect();
            }
            _ => return,
        }
        self.wake_up.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domain_core::lane::Lane;

    #[test]
    fn polls_quickly_only_while_it_reads_a_log_that_another_process_writes() {
        let watch = LogWatch::new(vec!["mail".to_owned(), "shop".to_owned()], None);
        let destination = "shop".parse().expect("a destination");
        watch.observe(Observation::Lanes(vec![Lane { number: 1, destination, partition: 0 }]));
        let _shop = watch.start_reading("shop");
        assert!(!watch.awaits_another_process());

        let mail = watch.start_reading("mail");
        assert!(watch.awaits_another_process());
        drop(mail);
        assert!(!watch.awaits_another_process());

        watch.observe(Observation::Lanes(Vec::new()));
        assert!(watch.awaits_another_process());
    }
}
