//! Loads and commits operations. Each is stored as a log of entries, and its replayed record is
//! cached here. A *snapshot* is an entry with the whole state. A *poll* is one round of the
//! executor's scheduler, which calls `sweep`.
//!
//! Invariant: the cache is never trusted. A transaction first reads the entries that it lacks, and
//! commits only if the revision is still the same.

use super::ports::{Commit, Committed, InteractionStore, Published, Summary};
use super::record::{Admission, Record};
use super::{Error, Event, Executor};
use application_core::signal::{Signal, lock};
use application_core::store::StoreError;
use futures_util::lock::{Mutex as AsyncMutex, OwnedMutexGuard};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The number of polls after which an unused record leaves the cache.
const IDLE_POLLS: u32 = 50;
/// The number of records above which all unused ones leave the cache.
const CAPACITY: usize = 4096;

/// Which store holds an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Home {
    Memory,
    Durable,
}

/// Identifies an operation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) home: Home,
    pub(super) id: String,
}

#[derive(Default)]
pub(super) struct Cache(Mutex<BTreeMap<Key, Arc<Slot>>>);

/// The cached state of one operation.
#[derive(Default)]
pub(super) struct Slot {
    record: Arc<AsyncMutex<Record>>,
    /// Publish outcomes that the next commit records. Losing them only repeats a publication.
    pub(super) confirmations: Mutex<Vec<Confirmation>>,
    /// Each publication in flight holds a clone, so the reference count shows whether there is one.
    pub(super) publishing: Arc<()>,
    /// Raised when the operation is decided or, with `waitFor: settled`, when all its work has
    /// ended too.
    pub(super) completed: Signal,
    /// When renewing the leases last worked again after a failure; `u64::MAX` while it fails.
    pub(super) recovered_ms: AtomicU64,
    /// The polls since the slot was last used.
    idle_polls: AtomicU32,
}

/// The outcome of publishing one message to a peer.
#[derive(Clone)]
pub(super) struct Confirmation {
    /// The number of the message's batch within its operation.
    pub(super) batch: u64,
    /// The index of the branch, which is one peer's part of the operation.
    pub(super) branch: usize,
    pub(super) attempt: u32,
    /// Whether the message was a cancel request.
    pub(super) cancel: bool,
    pub(super) outcome: Published,
}

/// Exclusive access, within this process, to an up-to-date record.
/// Dropping it discards its changes.
pub(super) struct Transaction {
    pub(super) key: Key,
    pub(super) now_ms: u64,
    pub(super) record: OwnedMutexGuard<Record>,
    pub(super) slot: Arc<Slot>,
    /// How many of the slot's confirmations the changes include.
    pub(super) confirmed: usize,
}

impl Home {
    pub(super) fn of(durable: bool) -> Self {
        if durable { Self::Durable } else { Self::Memory }
    }
}

impl Slot {
    fn has_confirmations(&self) -> bool {
        !lock(&self.confirmations).is_empty()
    }

    /// Whether evicting it would lose something: it is in use, or has unrecorded publish outcomes.
    fn is_needed(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1 || self.has_confirmations()
    }
}

impl Cache {
    fn slot(&self, key: &Key) -> Arc<Slot> {
        let mut slots = lock(&self.0);
        if slots.len() > CAPACITY && !slots.contains_key(key) {
            slots.retain(|_, slot| slot.is_needed());
        }
        let slot = slots.entry(key.clone()).or_default();
        slot.idle_polls.store(0, Ordering::Relaxed);
        slot.clone()
    }

    /// Evicts idle records, and returns the operations that have unrecorded publish outcomes.
    pub(super) fn sweep(&self) -> Vec<Key> {
        let mut slots = lock(&self.0);
        slots.retain(|_, slot| {
            slot.is_needed() || slot.idle_polls.fetch_add(1, Ordering::Relaxed) < IDLE_POLLS
        });
        let pending = slots.iter().filter(|(_, slot)| slot.has_confirmations());
        pending.map(|(key, _)| key.clone()).collect()
    }
}

impl Executor {
    pub(super) fn store(&self, home: Home) -> &dyn InteractionStore {
        match home {
            Home::Memory => self.setup.memory.as_ref(),
            Home::Durable => self.setup.store.as_ref(),
        }
    }

    /// Locks the operation's cached record, and brings it up to date with the store.
    pub(super) async fn begin(&self, key: &Key) -> Result<Transaction, Error> {
        let store = self.store(key.home);
        let id = &key.id;
        let slot = self.cache.slot(key);
        let mut record = slot.record.clone().lock_owned().await;
        // Discard the changes of a transaction that was dropped without a commit.
        record.roll_back();

        let mut loaded = store.load(id, record.revision).await?;
        if loaded.revision < record.revision {
            // The operation was purged, or the database was restored from a backup.
            *record = Record::default();
            lock(&slot.confirmations).clear();
            loaded = store.load(id, 0).await?;
        }

        record.replay(loaded.revision, &loaded.entries).ok_or_else(|| StoreError::Refused {
            what: format!(
                "operation {id} has an unreadable entry; \
                       it was edited, or written by a later release"
            ),
            unready: false,
        })?;
        Ok(Transaction { key: key.clone(), now_ms: loaded.now_ms, record, slot, confirmed: 0 })
    }

    /// Begins a transaction on an admitted operation in either store.
    pub(super) async fn locate(&self, id: &str) -> Result<Option<Transaction>, Error> {
        if !crate::subject::is_token(id) {
            return Ok(None);
        }
        for home in [Home::Memory, Home::Durable] {
            let transaction = self.begin(&Key { home, id: id.to_owned() }).await?;
            if transaction.record.admission.is_some() {
                return Ok(Some(transaction));
            }
        }
        Ok(None)
    }

    /// The operation's immutable start data; `None` before its start.
    /// Fails if it began under other contract files.
    pub(super) fn admission(
        &self,
        transaction: &Transaction,
    ) -> Result<Option<Arc<Admission>>, Error> {
        match &transaction.record.admission {
            Some(admission) if admission.closure_digest != self.setup.contract.closure_digest => {
                Err(Error::ContractChanged(transaction.key.id.clone()))
            }
            admission => Ok(admission.clone()),
        }
    }

    /// Stores the changes, if there are any. After a conflict, the caller begins again.
    /// `due_ms` is when the operation next needs an executor; `None` if it never does.
    pub(super) async fn commit(
        &self,
        transaction: &mut Transaction,
        due_ms: Option<u64>,
    ) -> Result<Committed, Error> {
        let Transaction { key: Key { home, id }, now_ms, record, slot, confirmed } = transaction;
        if record.is_changed() {
            let (entry, snapshot) = record.entry();
            let admission = record.admission.clone();
            let admission = admission.as_deref();

            let commit = Commit {
                summary: self.summary_row(id, record, *now_ms, due_ms),
                expected: record.revision,
                invocation: admission.map_or(&*id, |admission| &admission.invocation).clone(),
                entry,
                snapshot,
            };

            if self.store(*home).commit(&commit).await? == Committed::Conflict {
                return Ok(Committed::Conflict);
            }

            if let Some(decision) = record.new_decision() {
                self.observe(Event::Decided {
                    id,
                    name: &commit.summary.name,
                    outcome: decision.outcome,
                });
            }

            record.committed(snapshot);
            if record.is_complete() {
                slot.completed.raise();
                // The pipeline of which this operation is a step can now continue.
                if let Some(parent) = admission.and_then(|admission| admission.parent.clone()) {
                    self.wake(Key { home: Home::Durable, id: parent });
                }
            }
        }

        // Confirmations that arrived during this transaction stay for the next one.
        lock(&slot.confirmations).drain(..std::mem::take(confirmed));
        Ok(Committed::Saved)
    }

    /// The row by which the store lists and schedules the operation. A record without an admission
    /// only holds results that arrived before their operation started, and has no name.
    fn summary_row(&self, id: &str, record: &Record, now_ms: u64, due_ms: Option<u64>) -> Summary {
        let (name, closure_digest, created_ms) = match record.admission.as_deref() {
            Some(admission) => {
                (admission.name.clone(), admission.closure_digest.clone(), admission.created_ms)
            }
            None => (String::new(), self.setup.contract.closure_digest.clone(), now_ms),
        };
        let state = record.decision().map_or("RUNNING", |decision| decision.outcome.as_str());
        Summary {
            id: id.to_owned(),
            name,
            closure_digest,
            state: state.to_owned(),
            created_ms,
            updated_ms: now_ms,
            due_ms,
        }
    }
}
