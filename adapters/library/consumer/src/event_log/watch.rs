//! Polls the end offsets of all logs that a process reads, with one query.
//!
//! It polls quickly only while this process reads a log that another one writes. Its own relay
//! tells the readers of each write, and they report the end that they have found.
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
use domain_core::lane::Lane;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The interval after a minute without events.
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
    /// The lanes of this process's relay.
    written_here: Mutex<Vec<Lane>>,
    /// The destination of each reader in this process, and the signal that its log has grown.
    read_here: Mutex<Vec<(String, Arc<Notify>)>>,
}

/// Counts as a reader of a log until it is dropped.
pub(super) struct Reading<'a> {
    watch: &'a LogWatch,
    destination: &'a str,
    has_grown: Arc<Notify>,
}

/// The reason to read a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hint {
    /// A write may have added events since the last read.
    Written,
    /// The log's known end is beyond the reader.
    Behind,
}

impl Reading<'_> {
    /// Completes once the log may have an event at `offset`.
    pub(super) async fn hint(&self, offset: i64) -> Hint {
        tokio::select! {
            biased;
            () = self.has_grown.notified() => Hint::Written,
            () = self.watch.reaches(self.destination, offset) => Hint::Behind,
        }
    }

    /// Reports the offset after a page of events. If the page `is_full`, the log may go on.
    pub(super) fn found(&self, next: i64, is_full: bool) {
        self.watch.extend(self.destination, next);
        if is_full {
            self.has_grown.notify_one();
        }
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        lock(&self.watch.read_here).retain(|(_, signal)| !Arc::ptr_eq(signal, &self.has_grown));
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
        let has_grown = Arc::new(Notify::new());
        lock(&self.read_here).push((destination.to_owned(), Arc::clone(&has_grown)));
        self.wake_up.notify_one();
        Reading { watch: self, destination, has_grown }
    }

    fn awaits_another_process(&self) -> bool {
        let written_here = lock(&self.written_here);
        let is_written = |name| written_here.iter().any(|lane| lane.destination.as_str() == name);
        lock(&self.read_here).iter().any(|(name, _)| !is_written(name))
    }

    /// Wakes the readers of the log that a lane has written. Returns `false` for an unknown lane.
    fn wake_readers(&self, number: i32) -> bool {
        let written_here = lock(&self.written_here);
        let Some(lane) = written_here.iter().find(|lane| lane.number == number) else {
            return false;
        };

        for (name, has_grown) in &*lock(&self.read_here) {
            if name == lane.destination.as_str() {
                has_grown.notify_one();
            }
        }
        true
    }

    /// Raises a log's end to one that a reader has seen. That does not make the last poll more recent.
    fn extend(&self, destination: &str, seen: i64) {
        self.latest.send_if_modified(|latest| match (latest, self.place_of(destination)) {
            (Poll::Read { ends, .. }, Some(place))
                if ends.get(place).is_some_and(|end| *end < seen) =>
            {
                ends[place] = seen;
                true
            }
            _ => false,
        });
    }

    fn place_of(&self, destination: &str) -> Option<usize> {
        self.destinations.binary_search_by(|name| name.as_str().cmp(destination)).ok()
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
    async fn reaches(&self, destination: &str, offset: i64) {
        let has_more = |poll: &Poll| self.end_in(poll, destination).is_ok_and(|end| end > offset);
        drop(self.latest.subscribe().wait_for(has_more).await);
    }

    fn end_in(&self, poll: &Poll, destination: &str) -> Result<i64, SourceError> {
        let cause = match poll {
            Poll::Read { ends, valid_until } if Instant::now() < *valid_until => {
                match self.place_of(destination).and_then(|place| ends.get(place)) {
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

/// Follows the writes of this process's relay, and polls at once when its lanes have changed.
impl RelayObserver for LogWatch {
    fn observe(&self, observation: Observation) {
        match observation {
            Observation::Recorded { lane, .. } if !self.wake_readers(lane) => {}
            Observation::Lanes(lanes) => *lock(&self.written_here) = lanes,
            _ => return,
        }
        self.wake_up.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use application_core::relay::Times;
    use std::pin::pin;
    use std::task::{self, Context, Waker};

    /// A future's result, unless it would wait.
    fn at_once<T>(future: impl Future<Output = T>) -> Option<T> {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            task::Poll::Ready(value) => Some(value),
            task::Poll::Pending => None,
        }
    }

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

    #[test]
    fn a_write_of_this_process_wakes_its_readers_without_a_poll() {
        let watch = LogWatch::new(vec!["mail".to_owned(), "shop".to_owned()], None);
        let destination = "shop".parse().expect("a destination");
        watch.observe(Observation::Lanes(vec![Lane { number: 1, destination, partition: 0 }]));
        let (mail, shop) = (watch.start_reading("mail"), watch.start_reading("shop"));
        at_once(watch.wake_up.notified()).expect("a new reader starts a poll");
        watch.update(vec![0, 0]);

        watch.observe(Observation::Recorded { lane: 1, events: 9, times: Times::default() });
        assert_eq!(at_once(watch.wake_up.notified()), None);
        assert_eq!(at_once(mail.hint(0)), None);
        assert_eq!(at_once(shop.hint(0)), Some(Hint::Written));

        // Only a full page leads to another read.
        shop.found(8, true);
        assert_eq!(at_once(shop.hint(8)), Some(Hint::Written));
        shop.found(9, false);
        assert_eq!(at_once(shop.hint(9)), None);
        assert_eq!(watch.end_in(&watch.latest.borrow(), "shop").ok(), Some(9));
    }
}
