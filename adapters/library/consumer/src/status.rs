//! A consumer's progress, and the reasons why it is stalled.
//!
//! Invariant: a stalled partition has a reason here until it resumes.
//! Each reason is logged once, when it appears.

use crate::delivery_counts::DeliveryCounts;
use crate::log::{Log, report};
use crate::sync::lock;
use crate::topic_status::TopicStatus;
use application_core::inbox::consume::{Observation, Observer};
use application_core::inbox::ports::{OPEN_TRANSACTION, Stall, StallKind};
use application_core::inbox::ports::{Record, Response};
use domain_core::identity::EventId;
use domain_core::inbox::{Answer, Trouble};
use domain_core::severity::code;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// A rejected client retries, and reports the rejection again, within this time.
const REPEATED_WITHIN: Duration = Duration::from_secs(10);
/// A stall that returns with the same reason is logged at most this often.
const STALL_LOG_INTERVAL: Duration = Duration::from_mins(1);

/// A consumer's counters since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Events whose effect was committed.
    pub applied: u64,
    /// Events that had been applied before.
    pub duplicates: u64,
    /// Records that are held, or stored behind a held one.
    pub stored: u64,
    /// Records that went to the dead-letter topic.
    pub dead_letters: u64,
}

/// A consumer's live status.
#[derive(Debug, Default)]
pub struct ConsumerStatus {
    state: Mutex<State>,
    pub(crate) log: Log,
    pub(crate) topic: Mutex<TopicStatus>,
    throttling: OnceLock<Throttling>,
    pub(crate) deliveries: Mutex<DeliveryCounts>,
}

/// Asks a source for its recent quota delay.
struct Throttling(Box<dyn Fn() -> Option<Duration> + Send + Sync + UnwindSafe + RefUnwindSafe>);

impl std::fmt::Debug for Throttling {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Throttling").field(&(self.0)()).finish()
    }
}

#[derive(Debug, Default)]
struct State {
    progress: Progress,
    /// The assigned partitions, each with the reason why it is stalled, if it is.
    partitions: BTreeMap<i32, Option<String>>,
    /// Each partition's last logged stall, and its time.
    logged_stalls: BTreeMap<i32, (String, Instant)>,
    /// Each partition's fetch error and its time.
    /// The client reports an error once, however long it lasts.
    fetch_errors: BTreeMap<i32, (String, Instant)>,
    /// Each partition's lag: its uncommitted offsets plus its stored records.
    lag: BTreeMap<i32, u64>,
    /// For each partition with unread records, its next offset and the time since which it has made
    /// no progress.
    waiting: BTreeMap<i32, (i64, Instant)>,
    /// The first offset of the oldest open transaction, in each partition that has one.
    open_transactions: BTreeMap<i32, i64>,
    /// The current broker, ACL or topic error.
    client: Option<String>,
    /// The client has reported an error, and no test request to the brokers has succeeded since.
    needs_probe: bool,
    /// Keys are delivered in parallel, so a retry does not stall its partition.
    by_key: bool,
    /// How long one attempt may take, if the handler limits that.
    attempt_timeout: Option<Duration>,
    /// The last offset of each partition that is queued for the handler, or has been.
    queued_to: BTreeMap<i32, i64>,
    /// The partitions that wait for memory which others use.
    without_memory: BTreeSet<i32>,
    /// When the brokers last rejected the client.
    refused: Option<Instant>,
}

impl State {
    /// Restarts the no-progress timer of a partition that finished a record, even if a slow key
    /// holds its offset back. Partitions that wait for memory, or for the shared handler if that
    /// has a timeout, count as progressing too.
    fn progressed(&mut self, partition: i32) {
        self.waiting.retain(|other, _| *other != partition && !self.without_memory.contains(other));
        if self.attempt_timeout.is_some() {
            let is_queued = |partition: &i32, next| self.queued_to.get(partition) >= Some(&next);
            (self.waiting).retain(|partition, (next, _)| !is_queued(partition, *next));
        }
    }

    fn set_client(&mut self, status: &ConsumerStatus, reason: Option<String>) {
        match &reason {
            Some(reason) if self.client.as_ref() != Some(reason) => {
                report!(status, warn, code::CONSUMER_WAITS, reason, "consumer stalled; retrying");
            }
            None if self.client.is_some() => {
                tracing::info!(subscription = status.log.subscription, "consumer resumed")
            }
            _ => {}
        }
        self.client = reason;
    }
}

impl ConsumerStatus {
    pub(crate) fn named(subscription: String) -> Self {
        let mut status = Self::default();
        status.log.subscription = subscription;
        status
    }

    /// Why the consumer is stalled; empty if it is healthy.
    pub fn stall_reasons(&self) -> Vec<String> {
        let state = self.state();
        let mut stalled = BTreeMap::<&String, Vec<String>>::new();
        for (partition, reason) in &state.partitions {
            let fetch_error = state.fetch_errors.get(partition).map(|(reason, _)| reason);
            if let Some(reason) = reason.as_ref().or(fetch_error) {
                stalled.entry(reason).or_default().push(partition.to_string());
            }
        }

        let waiting = stalled.into_iter().map(|(reason, partitions)| {
            format!("consumption is stalled on partition {}: {reason}", partitions.join(", "))
        });
        self.topic_reasons().into_iter().chain(state.client.clone()).chain(waiting).collect()
    }

    /// The longest quota delay on fetches or dead letters in force during the last 15 seconds.
    pub fn throttling(&self) -> Option<Duration> {
        self.throttling.get().and_then(|Throttling(recent)| recent())
    }

    /// Sets where [`Self::throttling`] comes from. Only the first call has an effect.
    #[doc(hidden)]
    pub fn measure_throttling(
        &self,
        recent: impl Fn() -> Option<Duration> + Send + Sync + UnwindSafe + RefUnwindSafe + 'static,
    ) {
        self.throttling.get_or_init(|| Throttling(Box::new(recent)));
    }

    /// The consumer's counters.
    pub fn progress(&self) -> Progress {
        self.state().progress
    }

    /// Uncommitted offsets plus stored records of its partitions; measured every 2 seconds.
    pub fn lag(&self) -> u64 {
        self.state().lag.values().sum()
    }

    /// Records a partition's lag.
    pub(crate) fn lags(&self, partition: i32, records: i64) {
        let mut state = self.state();
        // The partition may have been revoked during the measurement.
        if state.partitions.contains_key(&partition) {
            let records = u64::try_from(records).unwrap_or_default();
            state.lag.insert(partition, records);
        }
    }

    /// Records a partition's next offset.
    /// The time of a stall with a known reason does not count as waiting.
    pub(crate) fn measured(&self, partition: i32, next: i64, has_work: bool) {
        let is_explained = !self.stall_reasons().is_empty();
        let mut state = self.state();
        let known = state.waiting.remove(&partition);
        if has_work && !is_explained && state.partitions.contains_key(&partition) {
            let unchanged = known.filter(|(offset, _)| *offset == next);
            state.waiting.insert(partition, unchanged.unwrap_or((next, Instant::now())));
        }
    }

    /// Describes a partition that has unread records and has finished none for `limit` plus the
    /// time that one attempt may take, without an error.
    #[doc(hidden)]
    pub fn without_progress(&self, limit: Duration) -> Option<Stall> {
        let state = self.state();
        let limit = limit + state.attempt_timeout.unwrap_or_default();
        let overdue = state.waiting.iter().filter(|(_, (_, since))| since.elapsed() > limit);
        // Each cause starts with the offset of the open transaction that blocks it, if any.
        let causes = overdue.map(|(partition, (next, _))| {
            let open = state.open_transactions.get(partition);
            (open.filter(|first| *first <= next), partition, next)
        });

        // `None` sorts first, so `min` prefers a partition that no open transaction blocks. Only
        // that case pages an operator.
        Some(match causes.min()? {
            (None, partition, next) => Stall {
                kind: StallKind::Other,
                reason: format!(
                    "partition {partition} has unread records from offset {next}, and has finished none for over {limit:?}. \
                 Look for a handler that hangs"
                ),
            },
            (Some(first), partition, _) => Stall {
                kind: StallKind::OpenTransaction,
                reason: format!(
                    "{OPEN_TRANSACTION} at offset {first} of partition {partition}, which has blocked the later \
                     records for over {limit:?}. Consumption resumes when it commits or aborts"
                ),
            },
        })
    }

    /// Records a partition's last stable offset and high watermark.
    /// They differ while a transaction is open.
    #[doc(hidden)]
    pub fn watermarks(&self, partition: i32, stable: i64, high: i64) {
        let open = &mut self.state().open_transactions;
        if (0..high).contains(&stable) {
            open.insert(partition, stable);
        } else {
            open.remove(&partition);
        };
    }

    /// The first offset of the partition's oldest open transaction, at the last statistics report.
    #[doc(hidden)]
    pub fn open_transaction(&self, partition: i32) -> Option<i64> {
        self.state().open_transactions.get(&partition).copied()
    }

    /// The partitions that it owns now.
    pub fn partitions(&self) -> Vec<i32> {
        self.state().partitions.keys().copied().collect()
    }

    #[doc(hidden)]
    pub fn deliver_by_key(&self, attempt_timeout: Option<Duration>) {
        let mut state = self.state();
        (state.by_key, state.attempt_timeout) = (true, attempt_timeout);
    }

    #[doc(hidden)]
    pub fn assigned(&self, partition: i32) {
        self.state().partitions.insert(partition, None);
    }

    #[doc(hidden)]
    pub fn revoked(&self, partition: i32) {
        let mut state = self.state();
        state.partitions.remove(&partition);
        state.fetch_errors.remove(&partition);
        state.lag.remove(&partition);
        state.waiting.remove(&partition);
        state.queued_to.remove(&partition);
        state.without_memory.remove(&partition);
    }

    pub(crate) fn waits_for_memory(&self, partition: i32, waits: bool) {
        let waiting = &mut self.state().without_memory;
        if waits {
            waiting.insert(partition);
        } else {
            waiting.remove(&partition);
        };
    }

    pub(crate) fn queued(&self, partition: i32, offset: i64) {
        self.state().queued_to.insert(partition, offset);
    }

    /// An authentication, TLS or ACL error is reported at once.
    /// Any other is reported if a probe confirms it.
    #[doc(hidden)]
    pub fn client_error(&self, message: String, refused: bool) {
        let mut state = self.state();
        state.needs_probe = true;
        if refused {
            let previous = state.refused.replace(Instant::now());
            // Every retry has a slightly different text, so only the first of a series is logged.
            if previous.is_some_and(|at| at.elapsed() < REPEATED_WITHIN) {
                state.client = Some(message);
            } else {
                state.set_client(self, Some(message));
            }
        }
    }

    #[doc(hidden)]
    pub fn needs_probe(&self) -> bool {
        self.state().needs_probe
    }

    /// Records the result of a test request, unless the brokers have recently rejected the client.
    #[doc(hidden)]
    pub fn probed(&self, found: Result<(), String>) {
        let mut state = self.state();
        let refused = state.refused.is_some_and(|at| at.elapsed() < REPEATED_WITHIN);
        match found {
            Err(reason) if !refused => state.set_client(self, Some(reason)),
            Ok(()) if !refused => {
                state.needs_probe = false;
                state.set_client(self, None);
            }
            _ => {}
        }
    }

    pub(crate) fn stall(&self, partition: i32, reason: &str) {
        let mut state = self.state();
        let Some(known) = state.partitions.get_mut(&partition) else {
            return;
        };
        if known.as_deref() == Some(reason) {
            return;
        }
        *known = Some(reason.to_owned());

        // Each event of another contract ends a stall for a moment, which is no new stall.
        let is_repeated = state
            .logged_stalls
            .get(&partition)
            .is_some_and(|(logged, at)| logged == reason && at.elapsed() < STALL_LOG_INTERVAL);
        if !is_repeated {
            report!(
                self,
                warn,
                code::CONSUMER_WAITS,
                partition,
                reason,
                "partition stalled; retrying"
            );
            state.logged_stalls.insert(partition, (reason.to_owned(), Instant::now()));
        }
    }

    /// Records a fetch error, which the client retries.
    #[doc(hidden)]
    pub fn fetch_failed(&self, partition: i32, reason: String) {
        let mut state = self.state();
        let known = state.fetch_errors.get(&partition).map(|(known, _)| known);
        if known != Some(&reason) {
            report!(
                self,
                warn,
                code::CONSUMER_WAITS,
                partition,
                reason,
                "cannot fetch from the partition; retrying"
            );
        }
        state.fetch_errors.insert(partition, (reason, Instant::now()));
    }

    /// Records a recent successful fetch.
    /// Clears the partition's fetch error unless that is recent too.
    #[doc(hidden)]
    pub fn reads(&self, partition: i32) {
        let mut state = self.state();
        let fetch_error = state.fetch_errors.get(&partition);
        if fetch_error.is_some_and(|(_, since)| since.elapsed() > REPEATED_WITHIN) {
            state.fetch_errors.remove(&partition);
        }
    }

    /// Records arrived, so an earlier fetch error is over.
    #[doc(hidden)]
    pub fn fetched(&self, partition: i32) {
        self.state().fetch_errors.remove(&partition);
    }

    fn report_retry(&self, partition: i32, event_id: Option<&str>, failure: &Trouble) {
        if self.state().by_key {
            report!(
                self,
                warn,
                code::DELIVERY_RETRIED,
                partition,
                event_id,
                reason = %failure,
                "delivery failed and will be retried"
            );
        } else if let Some(event_id) = event_id {
            self.stall(partition, &format!("event {event_id}: {failure}"));
        } else {
            self.stall(partition, &failure.to_string());
        }
    }

    fn resume(&self, partition: i32) {
        if let Some(reason) = self.state().partitions.get_mut(&partition) {
            *reason = None;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// The id for a log line. An unreadable record's header can hold any text, so it must be valid.
fn event_id(record: &Record) -> Option<&str> {
    record.headers.id.as_deref().filter(|id| EventId::parse(*id).is_ok())
}

impl Observer for ConsumerStatus {
    fn retried(&self, record: &Record, failure: &Trouble) {
        self.report_retry(record.partition, event_id(record), failure);
    }

    fn attempt_failed(&self, _: Option<&Response>) {
        lock(&self.deliveries).add(Instant::now(), 0, 1);
    }

    fn observe(&self, observation: Observation<'_>) {
        match observation {
            Observation::Applied(partition, answers) => {
                self.resume(partition);
                if !answers.is_empty() {
                    self.state().progressed(partition);
                }

                let applied = answers.iter().filter(|answer| **answer == Answer::Applied);
                lock(&self.deliveries).add(Instant::now(), applied.count() as u64, 0);
                let progress = &mut self.state().progress;
                for answer in answers {
                    match answer {
                        Answer::Applied => progress.applied += 1,
                        Answer::Duplicate => progress.duplicates += 1,
                        Answer::Stored => progress.stored += 1,
                    }
                }
            }
            Observation::Passed(partition) => {
                self.fetched(partition);
                self.resume(partition);
            }
            Observation::Retried(partition, failure) => self.report_retry(partition, None, failure),
            Observation::Waits(partition, reason) => self.stall(partition, reason),
            Observation::DeadLettered(record, failure) => {
                self.resume(record.partition);
                self.state().progress.dead_letters += 1;
                let partition = record.partition;
                let offset = record.offset;
                let topic = &*record.topic;

                report!(
                    self,
                    warn,
                    code::DEAD_LETTER,
                    topic,
                    partition,
                    offset,
                    event_id = event_id(record),
                    reason = %failure,
                    "record could not be applied and was sent to the dead-letter topic"
                );
            }
            Observation::Held(record, failure) => {
                self.resume(record.partition);
                self.state().progress.stored += 1;
                let partition = record.partition;
                let offset = record.offset;

                report!(
                    self,
                    error,
                    code::RECORDS_HELD,
                    topic = &*record.topic,
                    partition,
                    offset,
                    event_id = event_id(record),
                    reason = %failure,
                    "record held; later records of its key are blocked until it is retried or skipped (`countersign inbox list`)"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_stalls_only_a_batched_partition() {
        use domain_core::inbox::TroubleClass;
        let (batched, keyed) = (ConsumerStatus::default(), ConsumerStatus::default());
        keyed.deliver_by_key(None);
        for (status, reasons) in [(batched, 1), (keyed, 0)] {
            status.assigned(0);
            status.observe(Observation::Retried(
                0,
                &Trouble::new(TroubleClass::HandlerFailed, "503"),
            ));
            assert_eq!(status.stall_reasons().len(), reasons);
        }
    }

    #[test]
    fn filtered_records_clear_a_fetch_error() {
        let status = ConsumerStatus::default();
        status.assigned(3);
        status.fetch_failed(3, "a broker closed the connection".to_owned());
        assert_eq!(status.stall_reasons().len(), 1);
        status.observe(Observation::Passed(3));
        assert!(status.stall_reasons().is_empty());
    }
}
