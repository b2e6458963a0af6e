//! Implements `RetryStore` for the in-memory inbox: stores failed records, and lists those whose
//! backoff has ended.
//!
//! A failed record without a further retry is *held* until an operator releases it. A record that
//! is held or in backoff blocks the later records of its ordering key (`Record::scope`).

use super::{FakeInbox, Stored};
use application_core::inbox::ports::Outstanding;
use application_core::inbox::ports::{DueRecord, HoldOutcome, Record, Response, RetryStore};
use application_core::store::StoreError;
use domain_core::inbox::schedule::{FailureKind, Retry};
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::instant::DatabaseInstant;
use std::collections::BTreeSet;
use std::time::Duration;

/// The retry state of a failed record.
#[derive(Clone, Copy)]
pub(super) struct Failures {
    attempts: u32,
    first_failed_at: DatabaseInstant,
    last_failed_at: DatabaseInstant,
    /// Whether the handler has given the record up.
    is_final: bool,
}

impl Stored {
    /// Makes the record due, with a new schedule.
    pub(super) fn restart(&mut self) {
        self.retry_at = None;
        self.failures.iter_mut().for_each(|failures| failures.attempts = 0);
    }
}

#[async_trait::async_trait]
impl RetryStore for FakeInbox {
    fn of_generation(&self, _: i64) -> std::sync::Arc<dyn RetryStore> {
        unreachable!("this inbox lists no replays")
    }

    /// Stores a failed record until its `retry`. Without one, the record is held.
    async fn store_failure(
        &self,
        record: &Record,
        failure: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<HoldOutcome, StoreError> {
        let (mut tables, now) = (self.tables.connect()?, self.tables.now());
        let hold_reason = retry.is_none().then_some(failure);
        let outcome = self.store(&mut tables, record, hold_reason);
        if let Some(stored) =
            tables.stored.get_mut(&(self.consumer.clone(), record.partition, record.offset))
        {
            stored.failures = Some(Failures {
                attempts: retry.map_or(0, |retry| retry.attempts),
                first_failed_at: stored.failures.map_or(now, |failures| failures.first_failed_at),
                last_failed_at: now,
                is_final: response.is_some_and(|response| response.kind == FailureKind::Final),
            });
            stored.retry_at = retry.map(|retry| now.plus(retry.delay));
        }
        Ok(outcome)
    }

    async fn postpone(
        &self,
        record: &Record,
        delay: Duration,
        _: Duration,
    ) -> Result<HoldOutcome, StoreError> {
        let (mut tables, now) = (self.tables.connect()?, self.tables.now());
        let outcome = self.store(&mut tables, record, None);
        let key = (self.consumer.clone(), record.partition, record.offset);
        if let Some(stored) = tables.stored.get_mut(&key) {
            stored.retry_at = Some(now.plus(delay));
        }
        Ok(outcome)
    }

    /// Returns up to `limit` of the partition's stored records in order of arrival, except those
    /// that are blocked or have an ordering key in `except`.
    async fn due(
        &self,
        _: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError> {
        let (tables, now) = (self.tables.connect()?, self.tables.now());
        let records = tables.stored.iter().filter(|((consumer, ..), _)| *consumer == self.consumer);
        let mut records: Vec<&Stored> = records.map(|(_, stored)| stored).collect();
        records.sort_by_key(|stored| stored.arrival);

        let mut blocked_keys: BTreeSet<_> = except.iter().cloned().collect();
        records.retain(|stored| {
            let in_backoff = stored.retry_at.is_some_and(|at| now < at);
            if in_backoff || stored.is_held() || stored.record.partition != partition {
                blocked_keys.insert(stored.record.scope());
            }
            !blocked_keys.contains(&stored.record.scope())
        });

        // Without a timestamp, a record cannot be rejected as older than the purged inbox rows.
        let to_due_record = |stored: &Stored| DueRecord {
            record: Record { timestamp: None, ..stored.record.clone() },
            attempts: stored.failures.map(|failures| failures.attempts),
            failing_for: Duration::from_micros(stored.failures.map_or(0, |failures| {
                now.epoch_micros().abs_diff(failures.first_failed_at.epoch_micros())
            })),
            released: stored.released,
            record_time: stored.record.timestamp.filter(|_| !stored.released),
        };
        Ok(records.into_iter().take(limit).map(to_due_record).collect())
    }

    async fn discard(&self, record: &Record) -> Result<(), StoreError> {
        self.tables.connect()?.stored.remove(&(
            self.consumer.clone(),
            record.partition,
            record.offset,
        ));
        Ok(())
    }

    /// Ends the holds of records whose handler failed during the last `outage`, so that they are
    /// retried. A record that an operator has already released is left alone.
    async fn reopen(&self, _: &str, outage: Duration) -> Result<(), StoreError> {
        let now = self.tables.now();
        for ((consumer, ..), stored) in &mut self.tables.connect()?.stored {
            let recent = stored.failures.is_some_and(|failures| {
                !failures.is_final && now <= failures.last_failed_at.plus(outage)
            });
            if *consumer == self.consumer && recent && !stored.released {
                let ended_hold =
                    stored.failure.take_if(|failure| failure.class == TroubleClass::HandlerFailed);
                if ended_hold.is_some() {
                    stored.version += 1;
                }
            }
        }
        Ok(())
    }

    // The remaining methods are stubs with fixed answers.

    async fn count_rejection(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn outstanding(&self, _topic: &str, _partition: i32) -> Result<Outstanding, StoreError> {
        Ok(Outstanding::Unanswered)
    }

    async fn has_successor(&self, _record: &Record) -> Result<bool, StoreError> {
        Ok(false)
    }
}
