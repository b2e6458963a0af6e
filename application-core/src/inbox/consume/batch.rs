//! Applies a partition's records in batches, and holds or dead-letters those that cannot be
//! applied. A record's `scope` is its ordering key. A record is *finished* once it needs no more
//! work here: it was applied, found to be a duplicate, dead-lettered or held.
//!
//! A [`Source`] is the caller's side of a partition. It is told which offset may be committed
//! (`passed`), supplies further fetched records, and says when to stop.
//!
//! If a handler reports an outage, an event of another key is tried as a probe. The failure counts
//! against the first event only if the probe succeeds, so a real outage uses up no attempts.

use super::backlog::Backlog;
use super::ports::{
    DeadLetters, Observation, Observer, Reader, Reading, Source, chain, unsubscribed,
};
use super::state::{Action, State};
use crate::clock::Timer;
use crate::inbox::ports::{
    ApplyError, DeadLetter, Decisions, HoldOutcome, Inbox, Later, Received, Record,
};
use crate::store::StoreError;
use domain_core::inbox::{Answer, Tries, Trouble, TroubleClass};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The first delay while a store or topic is unavailable.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const LONGEST_BACKOFF: Duration = Duration::from_secs(5);
/// Attempts to dead-letter a record before it is held instead.
const DEAD_LETTER_TRIES: u32 = 5;

/// The backlog size up to which more records are fetched in search of a probe.
const MAX_LOOKAHEAD: usize = 100;

/// A source with no partition behind it. It discards offsets, and by the trait's defaults has no
/// further records, admits every stored record and never stops.
struct DetachedSource;

impl Source for DetachedSource {
    fn passed(&self, _next: i64) {}
}

/// What has gone wrong since the backlog last advanced.
#[derive(Default)]
struct Setbacks {
    /// The failed attempts that count against the first event.
    failures: u32,
    /// The waits for an unavailable store or dependency.
    backoffs: u32,
}

/// What becomes of an event after a failed attempt.
enum Verdict {
    TryAgain,
    GiveUp(Trouble),
}

/// The size limit of the next batch, after `finished` of a batch's `offered` events were applied.
///
/// The store writes inbox rows for the whole batch, even if a slow handler finishes only part of
/// it. To waste fewer writes, the limit then drops to twice that part. Each complete batch doubles
/// it.
fn next_size_limit(limit: usize, offered: usize, finished: usize) -> usize {
    if finished < offered { 2 * finished } else { limit.saturating_mul(2) }
}

/// Processes one consumer's records: partitions concurrently, and each partition in order.
pub struct Consume {
    /// The database.
    pub inbox: Arc<dyn Inbox>,
    /// Decodes records.
    pub reader: Arc<Reader>,
    /// Receives failed records. Without it, they are held.
    pub dead_letters: Option<Arc<dyn DeadLetters>>,
    /// The retry policy for a failing handler.
    pub tries: Tries,
    /// The timer for backoff.
    pub timer: Arc<dyn Timer>,
    /// Receives observations.
    pub observer: Arc<dyn Observer>,
}

impl Consume {
    /// Processes records of one partition, and returns when all of them are finished or the source
    /// is stopping.
    ///
    /// # Errors
    /// Only [`StoreError::Refused`]: the consumer cannot continue until the store is repaired.
    pub async fn take(&self, records: Vec<Record>, source: &dyn Source) -> Result<(), StoreError> {
        let Some(partition) = records.last().map(|record| record.partition) else {
            return Ok(());
        };

        let mut backlog = Backlog::default();
        backlog.extend(records, &*self.reader, source);
        self.drain(&mut backlog, State::Batching, source).await?;
        if backlog.front().is_none() {
            source.passed(backlog.end());
            self.observer.observe(Observation::Passed(partition));
        }
        Ok(())
    }

    /// Reads which records of a newly assigned partition must not be processed again. Waits for an
    /// unavailable store.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub async fn decisions(&self, topic: &str, partition: i32) -> Result<Decisions, StoreError> {
        let mut waited = 0;
        let decisions = loop {
            match self.inbox.decisions(topic, partition).await {
                Ok(decisions) => break decisions,
                Err(error @ StoreError::Refused { .. }) => return Err(error),
                Err(error) => self.wait(partition, &chain(&error), &mut waited).await,
            }
        };

        // An idle partition has no batch that would clear the reported stall.
        if waited > 0 {
            self.observer.observe(Observation::Applied(partition, &[]));
        }
        Ok(decisions)
    }

    /// Runs [`Self::retry_released`] for a caller that has no [`Source`]. This applies records and
    /// writes to the store, unlike the query [`Inbox::released`].
    ///
    /// # Errors
    /// As [`Self::take`].
    pub async fn released(&self, topic: &str, partition: i32) -> Result<bool, StoreError> {
        self.retry_released(topic, partition, &DetachedSource).await
    }

    /// Retries the stored records that an operator released and that `source` admits. Returns
    /// whether any was finished, which includes one that failed and is now held again.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub async fn retry_released(
        &self,
        topic: &str,
        partition: i32,
        source: &dyn Source,
    ) -> Result<bool, StoreError> {
        let released = match self.inbox.released(topic, partition).await {
            Ok(released) => released,
            Err(error @ StoreError::Refused { .. }) => return Err(error),
            // The next batch meets the same outage and reports it.
            Err(_) => return Ok(false),
        };

        let mut any_finished = false;
        let mut blocked_keys = HashSet::new();
        for mut record in released {
            let key = record.scope();
            // A record behind an unfinished one would only be stored again.
            if blocked_keys.contains(&key) {
                continue;
            }
            if source.admit(&mut record) && self.retry(record, source).await? {
                any_finished = true;
            } else {
                blocked_keys.insert(key);
            }
        }
        Ok(any_finished)
    }

    /// Frees storage by processing released records, which need no further space.
    async fn free_storage(&self, record: &Record, source: &dyn Source) -> Result<(), StoreError> {
        Box::pin(self.retry_released(&record.topic, record.partition, source)).await.map(|_| ())
    }

    /// Retries a released record. Returns `true` if that used up its release: it was applied, or
    /// failed and is held again. Returns `false` if it stays released for a later poll.
    async fn retry(&self, record: Record, source: &dyn Source) -> Result<bool, StoreError> {
        match (self.reader)(record) {
            Reading::NotSubscribed(record) => {
                self.give_up(&record, &unsubscribed(), None, source).await?;
                Ok(true)
            }
            reading => {
                let mut backlog = Backlog::of(reading);
                self.drain(&mut backlog, State::Released, source).await?;
                Ok(backlog.front().is_none())
            }
        }
    }

    /// Processes the backlog until it is empty, the source is stopping, or a released record has to
    /// stay stored.
    async fn drain(
        &self,
        backlog: &mut Backlog,
        mut state: State,
        source: &dyn Source,
    ) -> Result<(), StoreError> {
        let dead_letters = self.dead_letters.as_deref().filter(|_| state != State::Released);
        // A released record is not part of the fetched range, so it must not move the offset.
        let offset_sink: &dyn Source = match state {
            State::Released => &DetachedSource,
            _ => source,
        };
        let mut setbacks = Setbacks::default();
        let mut size_limit = usize::MAX;

        while let Some(first) = backlog.front().filter(|_| !source.is_stopping()) {
            let first = match first {
                Reading::Event(first) => Arc::clone(first),
                Reading::Unreadable(record, failure) => {
                    self.observer.attempt_failed(None);
                    self.give_up(record, failure, dead_letters, source).await?;
                    backlog.advance(1, offset_sink);
                    continue;
                }
                Reading::NotSubscribed(_) => {
                    backlog.advance(1, offset_sink);
                    continue;
                }
            };
            let partition = first.record.partition;

            let batch = backlog.batch(state.batch_limit().min(size_limit));
            let action;
            (state, action) = state.next(batch.len(), self.inbox.apply(&batch).await);

            let verdict = match action {
                Action::Advance(answers) => {
                    self.observer.observe(Observation::Applied(partition, &answers));
                    size_limit = next_size_limit(size_limit, batch.len(), answers.len());
                    setbacks = Setbacks::default();
                    backlog.advance(answers.len(), offset_sink);
                    continue;
                }
                // One of several events failed. The new state applies them singly, to find it.
                Action::Split => continue,
                Action::Retry(failure) => {
                    self.note_failed_attempt(&first.record, dead_letters);
                    self.after_failure(&first.record, failure, &mut setbacks).await
                }
                Action::Probe(outage) => {
                    self.note_failed_attempt(&first.record, dead_letters);
                    if self.probe(backlog, source).await? {
                        setbacks.failures += 1;
                    }
                    self.after_outage(&first, &outage, &mut setbacks).await
                }
                Action::BackOff(error) => {
                    self.wait_for_store(&first.record, &error, &mut setbacks, source).await?;
                    Verdict::TryAgain
                }
                // A released record cannot be applied yet, and a later poll tries it again.
                Action::LeaveStored => {
                    // Clears the stall that earlier attempts reported.
                    if setbacks.failures > 0 || setbacks.backoffs > 0 {
                        self.observer.observe(Observation::Applied(partition, &[]));
                    }
                    break;
                }
                Action::Abort(error) => return Err(error),
            };

            if let Verdict::GiveUp(failure) = verdict {
                self.give_up(&first.record, &failure, dead_letters, source).await?;
                setbacks = Setbacks::default();
                backlog.advance(1, offset_sink);
            }
        }
        Ok(())
    }

    /// Reports a failed attempt. The dead-letter topic is told as well, so that it can state when
    /// the record first failed if it is sent there later.
    fn note_failed_attempt(&self, record: &Record, dead_letters: Option<&dyn DeadLetters>) {
        self.observer.attempt_failed(None);
        if let Some(topic) = dead_letters {
            topic.failing(record);
        }
    }

    /// Counts a handler's failure, and sleeps until the next attempt if the retry policy allows it.
    async fn after_failure(
        &self,
        record: &Record,
        failure: Trouble,
        setbacks: &mut Setbacks,
    ) -> Verdict {
        setbacks.failures += 1;
        let Some(delay) = self.tries.wait_after(setbacks.failures, &failure) else {
            return Verdict::GiveUp(failure);
        };
        self.observer.retried(record, &failure);
        self.timer.sleep(delay).await;
        Verdict::TryAgain
    }

    /// Backs off after a handler reported `outage`, a request to be tried later. Gives up instead
    /// if the event has no attempts left, because probes showed that other events succeed.
    async fn after_outage(
        &self,
        event: &Received,
        outage: &Later,
        setbacks: &mut Setbacks,
    ) -> Verdict {
        if setbacks.failures >= self.tries.most {
            return Verdict::GiveUp(Trouble::new(TroubleClass::HandlerFailed, outage.to_string()));
        }
        let reason = format!("event {}: {outage}", event.event_id);
        self.wait(event.record.partition, &reason, &mut setbacks.backoffs).await;
        Verdict::TryAgain
    }

    /// Backs off from a store that is unavailable or has no room for more stored records. In the
    /// second case it also tries to make room.
    async fn wait_for_store(
        &self,
        record: &Record,
        error: &ApplyError,
        setbacks: &mut Setbacks,
        source: &dyn Source,
    ) -> Result<(), StoreError> {
        self.wait(record.partition, &chain(error), &mut setbacks.backoffs).await;
        if matches!(error, ApplyError::Full) {
            self.free_storage(record, source).await?;
        }
        Ok(())
    }

    /// Applies an event of another key out of turn, and returns whether its handler succeeded. The
    /// inbox recognises the event as a duplicate when its turn comes.
    async fn probe(&self, backlog: &mut Backlog, source: &dyn Source) -> Result<bool, StoreError> {
        let mut probe = backlog.next_probe();
        if probe.is_none() && backlog.len() < MAX_LOOKAHEAD {
            backlog.extend(source.more(), &*self.reader, source);
            probe = backlog.next_probe();
        }

        let Some(event) = probe else {
            backlog.forget_failed_probes();
            return Ok(false);
        };

        match self.inbox.apply(std::slice::from_ref(&event)).await {
            Ok(answers) => {
                let applied = Observation::Applied(event.record.partition, &answers);
                self.observer.observe(applied);
                let handled = answers == [Answer::Applied];
                backlog.probe_finished(&event, handled);
                Ok(handled)
            }
            Err(ApplyError::Store(error @ StoreError::Refused { .. })) => Err(error),
            Err(ApplyError::Store(_)) => Ok(false),
            Err(_) => {
                self.observer.attempt_failed(None);
                backlog.probe_failed(&event);
                Ok(false)
            }
        }
    }

    /// Dead-letters a record that cannot be applied, or holds it.
    async fn give_up(
        &self,
        record: &Record,
        failure: &Trouble,
        dead_letters: Option<&dyn DeadLetters>,
        source: &dyn Source,
    ) -> Result<(), StoreError> {
        if let Some(topic) = dead_letters
            && self.dead_letter(topic, record, failure, None, Duration::ZERO).await
        {
            return Ok(());
        }

        let mut waited = 0;
        loop {
            match self.inbox.hold(record, failure).await {
                Ok(HoldOutcome::Stored) => {
                    self.report_held(record, failure).await;
                    return Ok(());
                }
                Ok(HoldOutcome::Full) => {
                    let reason = ApplyError::Full.to_string();
                    self.wait(record.partition, &reason, &mut waited).await;
                    self.free_storage(record, source).await?;
                }
                Err(error @ StoreError::Refused { .. }) => return Err(error),
                Err(error) => {
                    self.wait(record.partition, &chain(&error), &mut waited).await;
                }
            }
        }
    }

    /// Returns whether the dead-letter topic acknowledged the record within a few tries. An erased
    /// event is not sent: the caller holds it instead, and the store discards it.
    pub(super) async fn dead_letter(
        &self,
        topic: &dyn DeadLetters,
        record: &Record,
        failure: &Trouble,
        status: Option<u16>,
        failing_for: Duration,
    ) -> bool {
        let erased = self.erased(std::slice::from_ref(record)).await;
        let is_known_not_erased = erased.is_ok_and(|erased| erased == [false]);
        if !is_known_not_erased {
            return false;
        }

        let letter =
            DeadLetter { topic: topic.topic().to_owned(), failure: failure.clone(), status };
        let mut waited = 0;
        while waited < DEAD_LETTER_TRIES {
            match topic.send(record, failure, failing_for).await {
                Ok(()) => {
                    self.observer.observe(Observation::DeadLettered(record, failure));
                    // Without this entry the record is at worst delivered again, so its rejection
                    // does not stop the consumer.
                    while let Err(error) = self.inbox.dead_lettered(record, &letter).await
                        && !matches!(error, StoreError::Refused { .. })
                    {
                        self.wait(record.partition, &chain(&error), &mut waited).await;
                    }
                    return true;
                }
                Err(error) => self.wait(record.partition, &error.to_string(), &mut waited).await,
            }
        }
        false
    }

    /// Reports a stall and sleeps, twice as long for each earlier wait that `waited` has counted.
    pub(super) async fn wait(&self, partition: i32, reason: &str, waited: &mut u32) {
        self.observer.observe(Observation::Waits(partition, reason));
        let wait = FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(*waited));
        *waited += 1;
        self.timer.sleep(wait.min(LONGEST_BACKOFF)).await;
    }
}
