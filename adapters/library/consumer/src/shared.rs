//! The state that a session's source shares with the partitions' tasks. It also decides whether a
//! record must wait, and periodically saves finished offsets in the database as *checkpoints*,
//! after which they may be committed to the source.

use crate::changes::Changes;
use crate::checkpoints::{CheckpointError, Checkpoints};
use crate::error::ConsumerError;
use crate::incidents::Incidents;
use crate::member::Member;
use crate::memory::{Pool, Share, Wakeup};
use crate::mode::Mode;
use crate::session::Session;
use crate::status::ConsumerStatus;
use crate::sync::lock;
use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::inbox::DRAIN_TIMEOUT;
use application_core::inbox::consume::{Consume, DeadLetters, Reading, chain};
use application_core::inbox::ports::{CheckpointOwner, Record};
use application_core::inbox::replay::Plan;
use application_core::store::StoreError;
use contracts::{Preparation, Subscription};
use domain_core::inbox::Ownership;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc};

/// The interval of checkpoints, and therefore of commits, while records are being finished.
const SAVE_INTERVAL: Duration = Duration::from_millis(250);
/// How often the dead letters and skips before the committed offsets are forgotten.
const FORGET_INTERVAL: Duration = Duration::from_secs(10);
/// How often, at most, an idle member verifies that the database still has its checkpoints.
const VERIFY_INTERVAL: Duration = Duration::from_secs(2);
/// The grace period after a checkpoint conflict, when the inbox rejects everything except results
/// of requests in flight.
const CONFLICT_GRACE: Duration = Duration::from_secs(1);
/// How many batched partitions at once retry *released* records, which the inbox held until an
/// operator asked for a retry.
const CONCURRENT_RELEASES: usize = 4;

/// What a record waits for before it can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// A schema that is being fetched, or the subscription's `id` setting that is being saved.
    Short,
    /// The end of a schema registry's outage.
    Registry,
    /// Another member of the group, which accepts the record's contract while this one does not.
    Peer,
}

pub struct Shared {
    pub topic: Arc<str>,
    pub(crate) mode: Mode,
    /// The most records that are applied in one transaction.
    pub(crate) batch_records: usize,
    /// How long a stopping partition may take to finish its work in flight.
    drain_timeout: Duration,
    /// The use case that applies records through the inbox.
    pub consume: Arc<Consume>,
    pub subscription: Arc<Subscription>,
    pub status: Arc<ConsumerStatus>,
    pub(crate) incidents: Arc<Incidents>,
    /// The offset after the last finished record of each owned partition.
    pub ownership: Mutex<Ownership>,
    /// The offsets that are saved in the database.
    pub checkpoints: Checkpoints,
    /// Stops the consumer when the store rejects a partition's request or a partition's task
    /// panics.
    pub failed: mpsc::UnboundedSender<ConsumerError>,
    /// Set if the session is a *replay*, which consumes a range of the topic again.
    pub replay: Option<Arc<Plan>>,
    pub session: Arc<Session>,
    /// The session's part of the process's memory budget.
    pub share: Share,
    /// Wakes the source's task that fills the partitions' buffers.
    pub prefetcher: Wakeup,
    /// The memory that workers use for records fetched from the source, and for those read back
    /// from the inbox for a retry.
    pub(crate) fetched: Arc<Mutex<Pool>>,
    pub(crate) stored: Arc<Mutex<Pool>>,
    /// Limits the batched partitions that have released records in memory.
    pub(crate) releases: Semaphore,
}

impl Shared {
    pub(crate) fn new(
        member: &Member,
        session: &Arc<Session>,
        dead_letters: Option<Arc<dyn DeadLetters>>,
        failed: mpsc::UnboundedSender<ConsumerError>,
    ) -> Self {
        let consume = Arc::new(build_consume(member, session, dead_letters));
        let by_key = member.by_key.as_ref();
        let default_drain = by_key.map_or(DRAIN_TIMEOUT, |by_key| by_key.policy.drain_timeout);
        let owner = CheckpointOwner {
            topic: member.topic.clone(),
            group: member.group.clone(),
            revision: session.stamp.revision,
            replay: member.replay.as_ref().map(|plan| plan.id().clone()),
        };

        Self {
            topic: member.topic.as_str().into(),
            mode: by_key.map_or(Mode::Batched, |by_key| by_key.start(&consume)),
            batch_records: member.batch_records,
            drain_timeout: member.drain_timeout.unwrap_or(default_drain),
            consume,
            subscription: Arc::clone(&member.subscription),
            status: Arc::clone(&member.status),
            incidents: Arc::clone(&member.incidents),
            ownership: Mutex::default(),
            checkpoints: Checkpoints::new(Arc::clone(&member.stores.checkpoints), owner),
            failed,
            replay: member.replay.clone(),
            session: Arc::clone(session),
            share: Share::new(member.memory_budget, &member.sessions),
            prefetcher: Wakeup::default(),
            fetched: Arc::default(),
            stored: Arc::default(),
            releases: Semaphore::new(CONCURRENT_RELEASES),
        }
    }

    pub fn ownership(&self) -> MutexGuard<'_, Ownership> {
        lock(&self.ownership)
    }

    /// How long a partition that stops now may take to finish its work in flight.
    pub fn grace_period(&self) -> Duration {
        if self.checkpoints.has_conflict() {
            self.drain_timeout.min(CONFLICT_GRACE)
        } else {
            self.drain_timeout
        }
    }

    /// Whether this member may filter a record out, judging only by its header.
    pub fn may_filter(&self, record: &Record) -> bool {
        let contract = record.headers.contract_id.as_deref();
        !self.subscription.accepts(contract.unwrap_or(Subscription::ANY))
    }

    /// Whether this member would filter out a record that another one accepts. That is assumed of a
    /// record without a contract header, because the other member's `types` are unknown here.
    fn is_for_peer(&self, record: &Record) -> bool {
        if !self.may_filter(record) {
            return false;
        }

        let peers = lock(&self.session.peers);
        let is_accepted = match &record.headers.contract_id {
            Some(id) => {
                peers.contracts.iter().any(|other| other == id || other == Subscription::ANY)
            }
            None => !peers.contracts.is_empty(),
        };
        drop(peers);
        is_accepted && matches!(self.subscription.read(record.clone()), Reading::NotSubscribed(_))
    }

    /// Prepares a fetched or stored record, so that reading it has a final result.
    pub(crate) fn admit(&self, record: &mut Record) -> Result<(), Wait> {
        match self.subscription.prepare(record) {
            Preparation::Ready => {}
            Preparation::IdentifiedByRule => self.session.use_id_rule(),
            Preparation::Loading => return Err(Wait::Short),
            Preparation::Unavailable(reason) => {
                self.status.registry_unavailable(&reason);
                return Err(Wait::Registry);
            }
        }

        if self.session.is_id_rule_unsaved() {
            Err(Wait::Short)
        } else if self.is_for_peer(record) {
            Err(Wait::Peer)
        } else {
            Ok(())
        }
    }

    /// The offsets that may be committed to the source.
    pub fn committable(&self) -> MutexGuard<'_, Ownership> {
        lock(&self.checkpoints.saved)
    }

    /// Saves checkpoints periodically until the future is dropped.
    pub(crate) async fn keep_checkpoints(&self) -> ! {
        let checkpoints = &self.checkpoints;
        let mut saved_at = Instant::now();
        let mut forgot_at = Instant::now();
        let mut changes = Changes::of(&*checkpoints.store);
        loop {
            Sleep.sleep(SAVE_INTERVAL).await;
            let must_verify = changes.any() && saved_at.elapsed() >= VERIFY_INTERVAL;
            if must_verify || checkpoints.is_behind(&self.ownership) {
                if self.save_checkpoints().await {
                    changes.polled();
                }
                saved_at = Instant::now();
            }

            if forgot_at.elapsed() >= FORGET_INTERVAL {
                if let Err(error) = checkpoints.forget_decisions().await {
                    self.checkpoint_failed(error);
                }
                forgot_at = Instant::now();
            }
        }
    }

    /// Saves the finished offsets now, and returns whether that succeeded.
    pub async fn save_checkpoints(&self) -> bool {
        let saved = self.checkpoints.save(&self.ownership, &self.session.filtered).await;
        saved.map_err(|error| self.checkpoint_failed(error)).is_ok()
    }

    /// Handles a failed checkpoint request. A conflict ends the session, a rejection stops the
    /// consumer, and anything else is left for the next attempt.
    pub fn checkpoint_failed(&self, error: CheckpointError) {
        let subscription = self.status.log.subscription.as_str();
        match error {
            CheckpointError::Conflict if self.session.is_ended() => {}
            CheckpointError::Conflict => {
                tracing::info!(subscription, reason = %error, "resuming from the checkpoints");
                self.session.end();
            }
            // Without a receiver the consumer is ending anyway.
            CheckpointError::Store(error @ StoreError::Refused { .. }) => {
                drop(self.failed.send(ConsumerError::Store(error)));
            }
            // The partitions report an unavailable store.
            CheckpointError::Store(error) => {
                tracing::debug!(subscription, error = chain(&error), "checkpoint failed; retrying");
            }
        }
    }
}

/// Builds the use case, with a reader that also counts the records which are filtered out.
fn build_consume(
    member: &Member,
    session: &Arc<Session>,
    dead_letters: Option<Arc<dyn DeadLetters>>,
) -> Consume {
    let subscription = Arc::clone(&member.subscription);
    let session = Arc::clone(session);
    let incidents = Arc::clone(&member.incidents);
    let is_replay = member.replay.is_some();
    // In another team's topic, a misspelled contract would silently match nothing. The skipped
    // types are therefore collected until a record matches.
    let lists_skipped = member.reads_foreign_topic;
    let reader = move |record| {
        let reading = subscription.read(record);
        match &reading {
            Reading::NotSubscribed(record) if !is_replay => {
                session.filtered.fetch_add(1, Ordering::Relaxed);
                if lists_skipped {
                    incidents.record_skipped(|| subscription.type_name(record));
                }
            }
            Reading::Event(_) => incidents.record_matched(),
            _ => {}
        }
        reading
    };

    Consume {
        inbox: Arc::clone(&member.stores.inbox),
        reader: Arc::new(reader),
        dead_letters,
        tries: member.tries,
        timer: Arc::new(Sleep),
        observer: match &member.observer {
            Some(observer) => Arc::new((Arc::clone(&member.status), Arc::clone(observer))),
            None => member.status.clone(),
        },
    }
}
