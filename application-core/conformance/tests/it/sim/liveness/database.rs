//! The subscription simulation's in-memory `RetryStore`, in which the consumer keeps failed records
//! and the later records of their keys. It models the PostgreSQL adapter, with latency and outages.
//!
//! Each key's stored records are its `rows`, of which `rows[0]` blocks the others. That one is
//! `Retrying` until its next attempt is due, `Held` for an operator, or `Released` by one. An event
//! is named by its index in the plan, which is also its offset. `note_coverage` records that a run
//! has met a situation, and `note_change` wakes the idle polls. `free_slot` ends an event's attempt
//! for the concurrency limit, and `parts` returns the plan, the time and the locked state.

use super::plan::Bug;
use super::store::{RecordState, Row};
use super::{HOUR, LOADED_PER_KEY, SECOND, Simulation};
use application_core::clock::Timer as _;
use application_core::inbox::ports::{
    DueRecord, HoldOutcome, Outstanding, Record, Response, RetryStore,
};
use application_core::store::StoreError;
use domain_core::inbox::Trouble;
use domain_core::inbox::schedule::Retry;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// How long the consumer polls normally after a change, so that it can notice the change.
const NORMAL_POLLING_AFTER_CHANGE: Duration = SECOND.saturating_mul(3);

impl Simulation {
    /// Waits for the lock that all store calls share, and fails if the call began during an outage.
    pub(super) async fn reach_database(&self) -> Result<(), StoreError> {
        let outage_left = || {
            let returns_at = self.state().database_returns_at.unwrap_or_default();
            returns_at.saturating_sub(self.now())
        };
        let is_down = !outage_left().is_zero();

        // Only during an outage does a call keep the lock, and never beyond the outage's end.
        let longest_lock_time = || outage_left().min(self.plan.longest_store_delay);
        self.store_lock.pass(&self.env, longest_lock_time).await;

        if is_down {
            return Err(StoreError::Unavailable("the database is down".into()));
        }
        Ok(())
    }

    pub(super) async fn database_latency(&self) {
        self.env.random_delay(Duration::from_millis(2)).await;
    }

    /// The due records, and when the first key is due. As in the adapter's `due.sql`, each key's
    /// first record comes before any key's second. `except` lists the keys to omit, sorted.
    fn read_due(
        &self,
        partition: usize,
        except: &[Vec<u8>],
        limit: usize,
    ) -> (Vec<DueRecord>, Option<Duration>) {
        let (plan, now, state) = self.parts();
        let is_excepted = |row: &Row| {
            let key = plan.events[row.event].key.to_be_bytes();
            except.binary_search_by(|other| other.as_slice().cmp(&key[..])).is_ok()
        };
        let keys = state.store.keys_of(partition).filter(|rows| !is_excepted(&rows[0]));
        let mut keys = Vec::from_iter(keys.filter_map(|rows| Some((rows[0].due_at()?, rows))));
        keys.sort_by_key(|(at, _)| *at);
        let first_due_at = keys.first().map(|(at, _)| *at);
        keys.retain(|(at, _)| *at <= now);

        let rows = (0..LOADED_PER_KEY)
            .flat_map(|rank| keys.iter().filter_map(move |(_, rows)| rows.get(rank)));
        let records = rows.take(limit).map(|row| DueRecord {
            record: self.record(row.event),
            attempts: row.first_failed.and(Some(row.attempts)),
            failing_for: now - row.first_failed.unwrap_or(now),
            released: row.state == RecordState::Released,
            record_time: None,
        });
        (records.collect(), first_due_at)
    }

    /// Jumps over the polls that would find nothing, once the consumer has had a few seconds to
    /// notice the last change. Sleeps until the next change or `until`, or else for an hour.
    async fn skip_idle_polls(&self, partition: usize, until: Option<Duration>) {
        let mut sleep = self.env.sleep(until.map_or(HOUR, |at| at.saturating_sub(self.now())));
        poll_fn(|context| {
            let (_, now, mut state) = self.parts();
            if now < state.changed_at + NORMAL_POLLING_AFTER_CHANGE {
                return Poll::Ready(());
            }
            state.idle_polls.insert(partition, context.waker().clone());
            sleep.as_mut().poll(context)
        })
        .await;
    }
}

#[async_trait::async_trait]
impl RetryStore for Simulation {
    fn of_generation(&self, _: i64) -> std::sync::Arc<dyn RetryStore> {
        unreachable!("this inbox lists no replays")
    }

    async fn postpone(
        &self,
        _: &Record,
        _: Duration,
        _: Duration,
    ) -> Result<HoldOutcome, StoreError> {
        unreachable!("a webhook cannot postpone an event")
    }

    async fn count_rejection(&self) -> Result<(), StoreError> {
        unreachable!("no failure of a webhook is final")
    }

    async fn store_failure(
        &self,
        record: &Record,
        _: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<HoldOutcome, StoreError> {
        self.reach_database().await?;
        self.database_latency().await;
        let (plan, now, mut state) = self.parts();
        let event = record.offset as usize;
        state.free_slot(plan, event);
        state.note_change(now);

        // An operator has skipped the event while its request was in flight.
        if state.store.applied.contains_key(&event) {
            state.note_coverage("skip in flight", true);
            return Ok(HoldOutcome::Stored);
        }
        let Some(row) = state.insert(plan, event, now) else {
            return Ok(HoldOutcome::Full);
        };

        // The failure is always recorded, but it does not end an operator's hold. `is_held` is true
        // for both `Held` and `Released`.
        row.first_failed.get_or_insert(now);
        (row.last_failed, row.last_status) = (now, response.map(|one| one.status));
        if !row.held_by_operator {
            row.attempts = retry.map_or(0, |retry| retry.attempts);
            row.retry_at = retry.map(|retry| now + retry.delay);
            match (retry, row.is_held()) {
                // A released record stays released during its backoff.
                (Some(_), true) => {}
                (Some(_), false) => row.state = RecordState::Retrying,
                // Without a retry, the record is held. A new hold starts its age again.
                (None, true) => row.state = RecordState::Held,
                (None, false) => (row.state, row.stored_at) = (RecordState::Held, now),
            }
        }

        let retries_released_record = row.state == RecordState::Released;
        state.note_coverage("early retry", retries_released_record);
        Ok(HoldOutcome::Stored)
    }

    async fn due(
        &self,
        _: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError> {
        self.reach_database().await?;
        let (records, first_due_at) = self.read_due(partition as usize, except, limit);
        if records.is_empty() {
            self.skip_idle_polls(partition as usize, first_due_at).await;
        } else {
            // The result is stale by the time it arrives.
            self.database_latency().await;
        }
        Ok(records)
    }

    async fn discard(&self, record: &Record) -> Result<(), StoreError> {
        self.reach_database().await?;
        let (plan, now, mut state) = self.parts();
        state.finish(plan, record.offset as usize);
        state.free_slot(plan, record.offset as usize);
        state.note_change(now);
        Ok(())
    }

    /// Ends the automatic holds that an outage of this length has caused.
    async fn reopen(&self, _: &str, outage: Duration) -> Result<(), StoreError> {
        self.reach_database().await?;
        let (_, now, mut state) = self.parts();
        let mut has_reopened = false;
        for row in state.store.heads_mut() {
            if row.state == RecordState::Held
                && !row.held_by_operator
                && now <= row.last_failed + outage
            {
                row.state = RecordState::Retrying;
                row.retry_at = Some(now);
                has_reopened = true;
            }
        }

        state.note_coverage("reopened hold", has_reopened);
        Ok(())
    }

    async fn outstanding(&self, _: &str, partition: i32) -> Result<Outstanding, StoreError> {
        self.reach_database().await?;
        // The planted bug always reports a waiting record, so the consumer never ends its alert.
        let answer = if self.plan.has(Bug::PagesWithoutWork) {
            Outstanding::Unanswered
        } else {
            self.state().store.outstanding(partition as usize)
        };
        self.database_latency().await;
        Ok(answer)
    }

    async fn has_successor(&self, record: &Record) -> Result<bool, StoreError> {
        self.reach_database().await?;
        let (plan, _, state) = self.parts();
        let event = record.offset as usize;
        let rows = state.store.keys.get(&plan.events[event].key);
        Ok(rows.is_some_and(|rows| rows[0].event == event && rows.len() > 1))
    }
}
