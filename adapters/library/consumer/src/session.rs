//! The state of a *session*: the life of one source in the consumer group. Its *stamp* holds
//! the cluster id, the topic id and the *revision*, which counts the subscription's offset resets.
//! Fetched records wait for an *identity check*, a metadata request that shows that the topic was
//! not recreated meanwhile.
//!
//! Invariant: a session's stamp never changes. When the topic or the revision does, the session
//! ends and the consumer rejoins its group with a new source.

use crate::sync::lock;
use application_core::inbox::ports::{PeerContracts, TopicState};
use domain_core::topic::{Commit, OffsetStamp, TopicIdentity};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

pub struct Session {
    pub stamp: OffsetStamp,
    /// A paused session keeps its partitions and delivers nothing. A pause or an unpause ends the
    /// session, so a report of the pause proves that no request is in flight.
    pub is_paused: bool,
    /// The latest stored state with this stamp.
    pub state: Mutex<TopicState>,
    /// Notified when a batch waits for an identity check, and when the session ends.
    pub(crate) attention: Notify,
    /// The contracts that only other members accept, as last read.
    pub(crate) peers: Mutex<PeerContracts>,
    /// Keeps an older read of them from replacing a newer one.
    pub(crate) reading_peers: tokio::sync::Mutex<()>,
    /// The partitions whose next record has such a contract.
    pub(crate) waiting_for_peer: Mutex<BTreeSet<i32>>,
    /// The records that were filtered out since the last checkpoint.
    pub(crate) filtered: AtomicU64,
    /// Whether the `id` setting has given a record its event id, and whether the store has made
    /// that rule permanent.
    id_rule_used: AtomicBool,
    id_rule_saved: AtomicBool,
    checks: Mutex<Checks>,
    /// Whether each assigned partition began at a saved offset, and not at the start of its log.
    resumed: Mutex<BTreeMap<i32, bool>>,
    ended: AtomicBool,
}

/// Identity checks are numbered from 1. A batch's ticket is the number of the next check to start.
#[derive(Default)]
struct Checks {
    started: u64,
    passed: u64,
    /// The latest ticket of a batch from which records may be filtered out.
    filtered: u64,
    /// The tickets that have not passed yet, each with the partition's task to wake.
    waiting: Vec<(u64, Arc<Notify>)>,
}

impl Session {
    pub(crate) fn new(state: TopicState) -> Self {
        Self {
            stamp: state.stamp.clone(),
            is_paused: false,
            state: Mutex::new(state),
            attention: Notify::new(),
            peers: Mutex::default(),
            reading_peers: tokio::sync::Mutex::default(),
            waiting_for_peer: Mutex::default(),
            filtered: AtomicU64::new(0),
            id_rule_used: AtomicBool::new(false),
            id_rule_saved: AtomicBool::new(false),
            checks: Mutex::default(),
            resumed: Mutex::default(),
            ended: AtomicBool::new(false),
        }
    }

    /// Whether the topic has changed, or its source has begun to report an id that the session
    /// should record.
    pub(crate) fn is_outdated(&self, observed: &TopicIdentity) -> bool {
        let known = &self.stamp.identity;
        known.change_to(observed).is_some()
            || (known.topic_id.is_none() && observed.topic_id.is_some())
    }

    /// A commit's offset, unless it was made for another topic id or before the partition's reset.
    pub fn valid_offset(&self, partition: i32, commit: &Commit) -> Option<i64> {
        let reset_revision = lock(&self.state).reset_revision_of(partition);
        commit.offset_in(&self.stamp.identity, reset_revision)
    }

    /// Records the first offset of a newly assigned partition; `None` for the start of its log.
    pub fn assign(&self, partition: i32, offset: Option<i64>) {
        lock(&self.resumed).insert(partition, offset.is_some());
    }

    pub(crate) fn was_resumed(&self, partition: i32) -> bool {
        lock(&self.resumed).get(&partition) == Some(&true)
    }

    /// Distinguishes a partition's offsets from equal ones before a reset; `None` if it was never
    /// reset.
    pub fn incarnation(&self, partition: i32) -> Option<String> {
        let revision = lock(&self.state).reset_revision_of(partition);
        let topic_id = self.stamp.identity.topic_id.as_deref().unwrap_or_default();
        (revision > 0).then(|| format!("{topic_id}/{revision}"))
    }

    /// Returns the ticket for a batch that has just been fetched.
    /// `ready` is notified when it is verified. With `may_filter`, this member might leave out some
    /// of its records, so the check also reads which contracts the other members accept.
    pub fn request_check(&self, ready: &Arc<Notify>, may_filter: bool) -> u64 {
        // Without a topic id or a filter there is nothing to check. Ticket 0 is always verified.
        if self.stamp.identity.topic_id.is_none() && !may_filter {
            ready.notify_one();
            return 0;
        }

        let mut checks = lock(&self.checks);
        let ticket = checks.started + 1;
        if may_filter {
            checks.filtered = ticket;
        }

        checks.waiting.push((ticket, Arc::clone(ready)));
        self.attention.notify_one();
        ticket
    }

    pub(crate) fn is_verified(&self, ticket: u64) -> bool {
        lock(&self.checks).passed >= ticket
    }

    /// Returns the number of a new check, which covers every ticket issued so far.
    pub(crate) fn start_check(&self) -> u64 {
        let mut checks = lock(&self.checks);
        checks.started += 1;
        checks.started
    }

    /// Whether the check that has started must also read the other members' contracts.
    pub(crate) fn needs_peers(&self) -> bool {
        let checks = lock(&self.checks);
        checks.filtered > checks.passed
    }

    /// Verifies the tickets up to this check's number, and wakes their partitions.
    pub(crate) fn pass_check(&self, number: u64) {
        let mut checks = lock(&self.checks);
        checks.passed = number;
        for (_, ready) in checks.waiting.extract_if(.., |(ticket, _)| *ticket <= number) {
            ready.notify_one();
        }
    }

    /// Asks the next check to make the id rule permanent. No record may be applied until it has.
    pub(crate) fn use_id_rule(&self) {
        if !self.id_rule_used.swap(true, Ordering::AcqRel) {
            self.attention.notify_one();
        }
    }

    pub(crate) fn is_id_rule_unsaved(&self) -> bool {
        self.id_rule_used.load(Ordering::Acquire) && !self.id_rule_saved.load(Ordering::Acquire)
    }

    pub(crate) fn id_rule_saved(&self) {
        self.id_rule_saved.store(true, Ordering::Release);
    }

    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.attention.notify_one();
    }

    pub fn is_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_verifies_only_batches_fetched_before_it_started() {
        // A stamp with revision 0, a topic id and a cluster id. The topic id makes checks
        // necessary.
        let stamp = OffsetStamp::parse("countersign:0:t:c").unwrap();
        let (session, ready) =
            (Session::new(TopicState { stamp, ..TopicState::default() }), Arc::default());
        let before = session.request_check(&ready, false);
        let check = session.start_check();
        let during = session.request_check(&ready, false);
        assert!(!session.is_verified(before));

        session.pass_check(check);
        assert!(session.is_verified(before) && !session.is_verified(during));
        session.pass_check(session.start_check());
        assert!(session.is_verified(during));
    }

    #[test]
    fn batches_do_not_wait_on_a_broker_without_topic_ids() {
        let session = Session::new(TopicState::default());
        assert!(session.is_verified(session.request_check(&Arc::default(), false)));
    }
}
