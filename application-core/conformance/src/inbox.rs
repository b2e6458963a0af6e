//! An in-memory reference implementation of the inbox, which lets a consumer apply each event once.
//! Its handler only appends the event's id to `effects`.
//!
//! An operator's retry *releases* a held record, and the consumer then applies the stored records
//! of its ordering key (`scope`) in order of arrival.
//!
//! `forget` purges old inbox rows, and its cutoff time is the *purge horizon*. An unknown event
//! from before that time fails as `Forgotten`, because the row that would show it to be a duplicate
//! may be gone.
//!
//! Invariant: a batch works on a copy of the tables, which replaces the original only on success.

mod retries;

use crate::time::Time;
use application_core::inbox::ports::Decisions;
use application_core::inbox::ports::FailedAttempt;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, Consumer, DeadLetter, HoldOutcome, Inbox, Later, Received, Record,
};
use application_core::operator::ports::{HeldRecord, Hold, Refusal, ResumeRequest};
use application_core::store::StoreError;
use domain_core::inbox::{Answer, Resume, Trouble, TroubleClass};
use domain_core::instant::{DatabaseInstant, MonotonicInstant};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The database of any number of consumers.
pub struct FakeInboxes {
    time: Arc<dyn Time>,
    failing_ids: Mutex<BTreeSet<String>>,
    tables: Mutex<Tables>,
}

#[derive(Default, Clone)]
struct Tables {
    /// The inbox rows: (consumer, tenant, event id) to (envelope hash, time of application).
    applied: BTreeMap<(Consumer, String, String), ([u8; 32], DatabaseInstant)>,
    /// By consumer: the time up to which inbox rows were purged.
    /// An unknown event older than that may be a duplicate.
    purge_horizon: BTreeMap<Consumer, DatabaseInstant>,
    effects: Vec<String>,
    /// The last `Stored::arrival` that was allocated.
    last_arrival: usize,
    /// Failed records and those queued behind them, by (consumer, partition, offset).
    stored: BTreeMap<(Consumer, i32, i64), Stored>,
    /// The number of upcoming calls that fail because the store is unavailable.
    unavailable_calls: u32,
    /// The number of upcoming calls that fail because the handler's dependency is unavailable.
    deferred_calls: u32,
}

#[derive(Clone)]
struct Stored {
    record: Record,
    /// Why it was held; `None` if it is only queued behind another record, or in backoff.
    failure: Option<Trouble>,
    /// Whether an operator has requested a retry since it was held.
    released: bool,
    /// Raised whenever a hold begins or ends, so that an outdated operator request is rejected.
    version: i64,
    /// The record's rank in order of arrival.
    arrival: usize,
    /// When the record was first stored.
    since: DatabaseInstant,
    /// Its attempts, if it failed under a retry schedule.
    failures: Option<retries::Failures>,
    /// The end of its backoff or postponement.
    retry_at: Option<DatabaseInstant>,
}

impl Stored {
    /// Whether the record blocks its key.
    fn is_held(&self) -> bool {
        self.failure.is_some() && !self.released
    }
}

/// One consumer's inbox in that database.
pub struct FakeInbox {
    tables: Arc<FakeInboxes>,
    consumer: Consumer,
    /// The most records that one partition may have stored.
    max_stored: usize,
}

impl FakeInboxes {
    /// Creates an empty database.
    pub fn new(time: Arc<dyn Time>) -> Arc<Self> {
        Arc::new(Self { time, failing_ids: Mutex::default(), tables: Mutex::default() })
    }

    /// The ids of the events whose handler fails. An id that starts with `late` simulates an
    /// unavailable dependency (`ApplyError::Later`); any other simulates a failure caused by the
    /// event.
    pub fn bad(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.failing_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One consumer's view.
    pub fn inbox(self: &Arc<Self>, consumer: &Consumer, max_stored: u32) -> FakeInbox {
        FakeInbox {
            tables: Arc::clone(self),
            consumer: consumer.clone(),
            max_stored: usize::try_from(max_stored).expect("a small number"),
        }
    }

    /// Every effect, in order.
    pub fn effects(&self) -> Vec<String> {
        self.tables().effects.clone()
    }

    /// Makes the next `calls` batches fail as if the handler's dependency were unavailable.
    pub fn be_late(&self, calls: u32) {
        self.tables().deferred_calls = calls;
    }

    /// Makes the next `calls` calls fail as if the database were unavailable.
    pub fn go_away(&self, calls: u32) {
        self.tables().unavailable_calls = calls;
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the tables, unless a simulated outage makes this call fail.
    fn connect(&self) -> Result<MutexGuard<'_, Tables>, StoreError> {
        let mut tables = self.tables();
        if tables.unavailable_calls > 0 {
            tables.unavailable_calls -= 1;
            return Err(StoreError::Unavailable("away".into()));
        }
        Ok(tables)
    }

    fn now(&self) -> DatabaseInstant {
        let since = MonotonicInstant::since_origin(Duration::ZERO).until(self.time.now());
        DatabaseInstant::from_epoch_micros(0).plus(since)
    }
}

impl Tables {
    /// The first stored record of an ordering key.
    fn first_stored(&self, consumer: &Consumer, ordering_key: &[u8]) -> Option<&Stored> {
        let stored = self.stored.iter();
        let same_key = stored.filter(|((owner, ..), stored)| {
            owner == consumer && stored.record.scope() == ordering_key
        });
        let same_key = same_key.map(|(_, stored)| stored);
        same_key.min_by_key(|stored| stored.arrival)
    }
}

impl FakeInbox {
    /// Whether applying the event now would run its handler.
    pub fn would_apply(&self, event: &Received) -> bool {
        let mut copy = self.tables.tables().clone();
        matches!(self.apply_one(&mut copy, event), Ok(Answer::Applied))
    }

    /// Stores a record unless its partition is full. With a `failure`, it also holds the record.
    fn store(
        &self,
        tables: &mut Tables,
        record: &Record,
        failure: Option<&Trouble>,
    ) -> HoldOutcome {
        let key = (self.consumer.clone(), record.partition, record.offset);
        // A recreated topic reuses offsets.
        // The old record moves to a unique negative offset, so that both are kept.
        if tables.stored.get(&key).is_some_and(|stored| stored.record.value != record.value)
            && let Some(mut old) = tables.stored.remove(&key)
        {
            old.record.offset = -(old.arrival as i64);
            tables.stored.insert((self.consumer.clone(), record.partition, old.record.offset), old);
        }

        let of_partition = |(owner, partition, _): &&(Consumer, i32, i64)| {
            *owner == self.consumer && *partition == record.partition
        };
        let full = tables.stored.keys().filter(of_partition).count() >= self.max_stored;
        if full && !tables.stored.contains_key(&key) {
            return HoldOutcome::Full;
        }

        tables.last_arrival += 1;
        let arrival = tables.last_arrival;
        let stored = tables.stored.entry(key).or_insert_with(|| Stored {
            record: record.clone(),
            failure: None,
            released: false,
            version: 0,
            failures: None,
            retry_at: None,
            arrival,
            since: self.tables.now(),
        });

        if failure.is_some() {
            stored.version += 1;
            stored.failure = failure.cloned();
            stored.released = false;
        }
        HoldOutcome::Stored
    }

    /// Queues the event if its key has a held or earlier stored record.
    /// Otherwise deduplicates and applies it.
    fn apply_one(&self, tables: &mut Tables, event: &Received) -> Result<Answer, ApplyError> {
        let record = &event.record;
        let first = tables.first_stored(&self.consumer, &record.scope());
        let location = (record.partition, record.offset);
        // The record is itself the first stored one of its key, and is not held.
        let is_next_stored = first.is_some_and(|first| {
            !first.is_held() && (first.record.partition, first.record.offset) == location
        });
        if first.is_some() && !is_next_stored {
            return match self.store(tables, record, None) {
                HoldOutcome::Stored => Ok(Answer::Stored),
                HoldOutcome::Full => Err(ApplyError::Full),
            };
        }

        let answer = self.deduplicate_and_handle(tables, event)?;
        if is_next_stored {
            let key = (self.consumer.clone(), record.partition, record.offset);
            tables.stored.remove(&key);
        }
        Ok(answer)
    }

    /// Runs the handler and adds the inbox row, unless the inbox already has the event's id.
    fn deduplicate_and_handle(
        &self,
        tables: &mut Tables,
        event: &Received,
    ) -> Result<Answer, ApplyError> {
        let id = event.event_id.to_string();
        let key = (self.consumer.clone(), event.tenant_scope().to_owned(), id.clone());

        if let Some((sha256, _)) = tables.applied.get(&key) {
            if *sha256 == event.envelope_sha256 {
                return Ok(Answer::Duplicate);
            }
            let failure = Trouble::new(TroubleClass::IdentityCollision, "another document");
            return Err(ApplyError::Failed(failure));
        }

        // The failures that a test has injected through `FakeInboxes::bad`.
        if self.tables.bad().contains(&id) {
            if id.starts_with("late") {
                return Err(ApplyError::Later(Later("not now".to_owned())));
            }
            let failure = Trouble::new(TroubleClass::HandlerFailed, "it is bad");
            return Err(ApplyError::Failed(failure));
        }

        let purge_horizon = tables.purge_horizon.get(&self.consumer);
        let horizon_millis = purge_horizon.map(|horizon| horizon.epoch_micros() / 1_000);
        if let (Some(timestamp), Some(horizon)) = (event.record.timestamp, horizon_millis)
            && timestamp <= horizon
        {
            let failure = Trouble::new(TroubleClass::Forgotten, "it may have been applied");
            return Err(ApplyError::Failed(failure));
        }

        tables.applied.insert(key, (event.envelope_sha256, self.tables.now()));
        tables.effects.push(id);
        Ok(Answer::Applied)
    }
}

#[async_trait::async_trait]
impl Inbox for FakeInbox {
    async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError> {
        let mut tables = self.tables.connect()?;
        if let Some(left) = tables.deferred_calls.checked_sub(1) {
            tables.deferred_calls = left;
            return Err(ApplyError::Later(Later("not now".to_owned())));
        }
        let mut copy = tables.clone();
        let answers = events.iter().map(|event| self.apply_one(&mut copy, event));
        let answers = answers.collect::<Result<_, _>>()?;
        *tables = copy;
        Ok(answers)
    }

    async fn hold(&self, record: &Record, failure: &Trouble) -> Result<HoldOutcome, StoreError> {
        let mut tables = self.tables.connect()?;
        Ok(self.store(&mut tables, record, Some(failure)))
    }

    /// The partition's stored records that are neither held nor behind a held record.
    async fn released(&self, _: &str, partition: i32) -> Result<Vec<Record>, StoreError> {
        let tables = self.tables.connect()?;
        let unblocked = tables.stored.iter().filter(|((owner, stored_partition, _), stored)| {
            let is_blocked = tables.stored.iter().any(|((other_owner, ..), other)| {
                let same_key =
                    other_owner == owner && other.record.scope() == stored.record.scope();
                same_key && other.is_held() && other.arrival <= stored.arrival
            });
            *owner == self.consumer && *stored_partition == partition && !is_blocked
        });
        let mut unblocked: Vec<_> = unblocked.map(|(_, stored)| stored).collect();
        unblocked.sort_by_key(|stored| stored.arrival);

        // Interleave the keys, so that a long queue delays no other: each key's first record, then
        // each second one.
        let mut count_by_key = BTreeMap::new();
        unblocked.sort_by_cached_key(|stored| {
            let rank_in_key = count_by_key.entry(stored.record.scope()).or_insert(0);
            *rank_in_key += 1;
            *rank_in_key
        });

        // A stored record has no timestamp, so an operator's retry is not rejected by the purge
        // horizon again.
        let released =
            unblocked.into_iter().map(|stored| Record { timestamp: None, ..stored.record.clone() });
        Ok(released.collect())
    }

    async fn forget(&self, older_than: Duration, limit: u32) -> Result<u64, StoreError> {
        let now = self.tables.now();
        let mut tables = self.tables.connect()?;
        let (before, mut left) = (tables.applied.len(), limit);
        tables.applied.retain(|(owner, ..), (_, applied_at)| {
            let is_purged =
                left > 0 && *owner == self.consumer && applied_at.plus(older_than) < now;
            if is_purged {
                left -= 1;
            }
            !is_purged
        });

        let purged = before - tables.applied.len();
        if purged > 0 {
            let micros = i64::try_from(older_than.as_micros()).expect("short");
            let until = DatabaseInstant::from_epoch_micros(now.epoch_micros() - micros);
            tables.purge_horizon.insert(self.consumer.clone(), until);
        }
        Ok(u64::try_from(purged).expect("a count"))
    }

    async fn attempt(
        &self,
        event: &Arc<Received>,
        _: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        Ok(self.apply(std::slice::from_ref(event)).await?[0])
    }

    // The remaining methods are stubs: the fake keeps no dead letters, decisions or erasures.

    async fn dead_lettered(&self, _: &Record, _: &DeadLetter) -> Result<(), StoreError> {
        Ok(())
    }

    async fn decisions(&self, _topic: &str, _partition: i32) -> Result<Decisions, StoreError> {
        Ok(Decisions::default())
    }

    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        Ok(vec![false; records.len()])
    }
}

impl FakeInboxes {
    /// Lists all held records, or only the given one.
    pub fn holds(&self, only: Option<&HeldRecord>) -> Vec<Hold> {
        let tables = self.tables();
        let held = tables.stored.iter();
        let held = held.filter_map(|((consumer, partition, offset), stored)| {
            let ordering_key = stored.record.scope();
            let behind = tables.stored.iter().filter(|((owner, ..), other)| {
                owner == consumer
                    && other.arrival > stored.arrival
                    && other.record.scope() == ordering_key
            });

            Some(Hold {
                record: HeldRecord {
                    consumer: consumer.clone(),
                    topic: stored.record.topic.to_string(),
                    partition: *partition,
                    offset: *offset,
                },
                event_id: stored.record.headers.id.clone(),
                failure: stored.failure.clone()?,
                released: stored.released,
                since: stored.since,
                row_version: stored.version,
                behind: u64::try_from(behind.count()).expect("a count"),
            })
        });
        held.filter(|hold| only.is_none_or(|only| hold.record == *only)).collect()
    }

    /// Retries or skips a held record.
    pub fn resume(&self, request: &ResumeRequest, approved: bool) -> Result<Value, Refusal> {
        let HeldRecord { consumer, partition, offset, .. } = &request.record;
        let mut tables = self.tables();
        let stored = tables.stored.get_mut(&(consumer.clone(), *partition, *offset));
        let skips = request.how == Resume::Skip;

        // Releasing raises the version. A second retry with the old version must get `NotHeld`,
        // because a version mismatch (`HeldAgain`) would tell the operator that the record has
        // failed again.
        let held = stored.filter(|stored| {
            stored.failure.is_some()
                && (skips || !stored.released || stored.version == request.row_version)
        });
        // Rejects the request if it lacks a required approval, or names an outdated version.
        request.judge(approved, held.as_ref().map(|held| held.version))?;

        let held = held.ok_or(Refusal::NotHeld)?;
        let failure = held.failure.clone().ok_or(Refusal::NotHeld)?;
        held.released = true;
        held.version += 1;
        held.restart();

        let record = held.record.clone();
        if skips {
            // Remove the record and its stored copies.
            // The inbox row below makes any later copy a duplicate.
            tables.stored.retain(|(owner, ..), other| {
                let other = &other.record;
                owner != consumer || other.scope() != record.scope() || other.value != record.value
            });

            if let Some(id) = &record.headers.id {
                let key = (consumer.clone(), Record::tenant_of(&record.value), id.clone());
                let inbox_row = (*Record::sha256_of(&record.value).as_bytes(), self.now());
                tables.applied.entry(key).or_insert(inbox_row);
            }
        }

        let sha256 = Record::sha256_of(&record.value);
        Ok(request.outcome(record.headers.id.as_deref(), failure.class, sha256))
    }
}
