//! Two problems that only a member can see, and that do not stall it: a slow key that has filled its
//! memory, and a filter that matches no record. The partitions note them here, and the session's
//! monitor saves them in the store for the status.
//!
//! The store has one *incident* for each subscription and problem code. Saving a `detail`, which is
//! the incident's text, opens it, and saving `None` ends it.

use crate::log::report;
use crate::member::Member;
use crate::sync::lock;
use application_core::inbox::ports::TopicStore;
use application_core::store::StoreError;
use domain_core::severity::code;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// How long a key must fill the memory before that is reported.
const SLOW_KEY_AFTER: Duration = Duration::from_secs(10);
/// A partition checks every second, so a longer silence means that it has room again.
const SLOW_KEY_GAP: Duration = Duration::from_secs(5);
/// How often an unchanged incident is checked and saved again. The store lets an incident expire
/// that is not repeated, and another member may have ended it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
const LISTED_TYPES: usize = 10;
const TYPE_CHARACTERS: usize = 60;

#[derive(Default)]
pub struct Incidents {
    /// The partitions that cannot read past their busy keys.
    full: Mutex<BTreeMap<i32, Period>>,
    has_matched: AtomicBool,
    skipped_types: Mutex<BTreeSet<String>>,
    /// What the store was last given for each code.
    saved: Mutex<BTreeMap<&'static str, Saved>>,
}

struct Period {
    since: Instant,
    until: Instant,
}

struct Saved {
    detail: Option<String>,
    at: Instant,
}

impl Incidents {
    pub(crate) fn key_fills_memory(&self, partition: i32) {
        let now = Instant::now();
        lock(&self.full).entry(partition).or_insert(Period { since: now, until: now }).until = now;
    }

    pub(crate) fn record_matched(&self) {
        if !self.has_matched.load(Relaxed) {
            self.has_matched.store(true, Relaxed);
        }
    }

    pub(crate) fn record_skipped(&self, type_name: impl FnOnce() -> Option<String>) {
        if self.has_matched.load(Relaxed) {
            return;
        }

        let mut types = lock(&self.skipped_types);
        if types.len() < LISTED_TYPES {
            // Another producer has chosen the name.
            let name = type_name().unwrap_or_default();
            types.insert(format!("{:?}", String::from_iter(name.chars().take(TYPE_CHARACTERS))));
        }
    }

    /// Saves what has changed. A failure leaves that to the next call.
    pub(crate) async fn save(
        &self,
        member: &Member,
        store: &dyn TopicStore,
    ) -> Result<(), StoreError> {
        self.save_slow_key(member).await?;
        // Only in another team's topic can a misspelled type go unnoticed.
        if member.reads_foreign_topic {
            self.save_filter(member, store).await?;
        }
        Ok(())
    }

    async fn save_slow_key(&self, member: &Member) -> Result<(), StoreError> {
        let detail = self.slow_key_detail();
        // A member that has had no slow key must not end the incident of another.
        let is_ours = detail.is_some() || self.is_open(code::SLOW_KEY);
        if !is_ours || !self.is_due(code::SLOW_KEY, &detail) {
            return Ok(());
        }
        self.write(member, code::SLOW_KEY, detail).await
    }

    /// Forgets the partitions that have room again, and describes those that have long been full.
    fn slow_key_detail(&self) -> Option<String> {
        let mut full = lock(&self.full);
        full.retain(|_, period| period.until.elapsed() < SLOW_KEY_GAP);

        let lasting =
            full.iter().filter(|(_, period)| period.until - period.since >= SLOW_KEY_AFTER);
        let partitions: Vec<_> = lasting.map(|(partition, _)| partition.to_string()).collect();
        (!partitions.is_empty()).then(|| {
            format!(
                "in partition {}, the backlog of one or a few keys fills the memory for reading \
                 ahead, so other keys wait behind it",
                partitions.join(", ")
            )
        })
    }

    async fn save_filter(&self, member: &Member, store: &dyn TopicStore) -> Result<(), StoreError> {
        let code = code::NOTHING_MATCHED;
        let mut detail = self.nothing_matched_detail(member);
        let has_news = detail.is_some() || self.has_matched.load(Relaxed);
        if !has_news || !self.is_due(code, &detail) {
            return Ok(());
        }

        // An earlier process or another member may have had a match.
        if detail.is_some() && store.has_consumed().await? {
            self.record_matched();
            detail = None;
        }

        let earlier = lock(&self.saved).get(code).and_then(|saved| saved.detail.clone());
        if let Some(reason) = detail.as_ref().filter(|_| detail != earlier) {
            report!(member.status, info, code, reason, "the subscription skips every record");
        }
        self.write(member, code, detail).await
    }

    fn nothing_matched_detail(&self, member: &Member) -> Option<String> {
        let types = Vec::from_iter(lock(&self.skipped_types).iter().cloned());
        (!types.is_empty() && !self.has_matched.load(Relaxed)).then(|| {
            format!(
                "no record has matched {}; skipped types include {}",
                member.subscription.contract_ids().join(", "),
                types.join(", ")
            )
        })
    }

    fn is_open(&self, code: &str) -> bool {
        lock(&self.saved).get(code).is_some_and(|saved| saved.detail.is_some())
    }

    fn is_due(&self, code: &str, detail: &Option<String>) -> bool {
        lock(&self.saved).get(code).is_none_or(|saved| {
            saved.detail != *detail || detail.is_some() && saved.at.elapsed() >= REPEAT_INTERVAL
        })
    }

    async fn write(
        &self,
        member: &Member,
        code: &'static str,
        detail: Option<String>,
    ) -> Result<(), StoreError> {
        member.stores.checkpoints.note_incident(code, detail.as_deref()).await?;
        lock(&self.saved).insert(code, Saved { detail, at: Instant::now() });
        Ok(())
    }
}
