//! Implements `RetryStore` for the in-memory inbox: stores failed records, and lists those whose
//! backoff has ended.

use super::{FakeInbox, Stored};
use application_core::inbox::ports::Outstanding;
use application_core::inbox::ports::{DueRecord, HoldOutcome, Record, Response, RetryStore};
use application_core::store::StoreError;
use domain_core::inbox::schedule::Retry;
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::instant::DatabaseInstant;
use std::collections::BTreeSet;
use std::time::Duration;

/// The retry state of a failed record.
#[derive(Clone, Copy)]
pub(super) struct Failures {
    attempts: u32,
    first: DatabaseInstant,
    last: DatabaseInstant,
    retry_at: DatabaseInstant,
}

impl Failures {
    /// Makes the record due, with a new schedule.
    pub(super) fn restart(&mut self, now: DatabaseInstant) {
        (self.attempts, self.retry_at) = (0, now);
    }
}

#[async_trait::async_trait]
impl RetryStore for FakeInbox {
    fn of_generation(&self, _: i64) -> std::sync::Arc<dyn RetryStore> {
        unreachable!("this inbox lists no replays")
    }

    async fn store_failure(
        &self,
        record: &Record,
        failure: &Trouble,
        _: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<HoldOutcome, StoreError> {
        let (mut tables, now) = (self.tables.connect()?, self.tables.now());
        let held = self.store(&mut tables, record, retry.is_none().then_some(failure));
        if let Some(stored) =
            tables.stored.get_mut(&(self.consumer.clone(), record.partition, record.offset))
        {
            stored.failures = Some(Failures {
                attempts: retry.map_or(0, |retry| retry.attempts),
                first: stored.failures.map_or(now, |failures| failures.first),
                last: now,
                retry_at: retry.map_or(now, |retry| now.plus(retry.delay)),
            });
        }
        Ok(held)
    }

    async fn due(
        &self,
        _: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError> {
        let (tables, now) = (self.tables.connect()?, self.tables.now());
        let own = tables.stored.iter().filter(|((consumer, ..), _)| *consumer == self.consumer);
        let mut own: Vec<&Stored> = own.map(|(_, stored)| stored).collect();
        own.sort_by_key(|stored| stored.arrival);

        let mut blocked: BTreeSet<_> = except.iter().cloned().collect();
        own.retain(|stored| {
            let early = stored.failures.is_some_and(|failures| now < failures.retry_at);
            if early || stored.is_held() || stored.record.partition != partition {
                blocked.insert(stored.record.scope());
            }
            !blocked.contains(&stored.record.scope())
        });

        let due =
            |stored: &Stored| DueRecord {
                record: Record { timestamp: None, ..stored.record.clone() },
                attempts: stored.failures.map(|failures| failures.attempts),
                failing_for: Duration::from_micros(stored.failures.map_or(0, |failures| {
                    now.epoch_micros().abs_diff(failures.first.epoch_micros())
                })),
                released: stored.released,
            };
        Ok(own.into_iter().take(limit).map(due).collect())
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
    /// retried.
    async fn reopen(&self, _: &str, outage: Duration) -> Result<(), StoreError> {
        let now = self.tables.now();
        for ((consumer, ..), stored) in &mut self.tables.connect()?.stored {
            let recent = stored.failures.is_some_and(|failures| now <= failures.last.plus(outage));
            if *consumer == self.consumer && recent && !stored.released {
                let ended =
                    stored.failure.take_if(|failure| failure.class == TroubleClass::HandlerFailed);
                stored.version += i64::from(ended.is_some());
            }
        }
        Ok(())
    }

    async fn outstanding(&self, _topic: &str, _partition: i32) -> Result<Outstanding, StoreError> {
        Ok(Outstanding::Unanswered)
    }

    async fn has_successor(&self, _record: &Record) -> Result<bool, StoreError> {
        Ok(false)
    }
}
