//! Measures a session's lag, and reports it to the store with the reason for any stall. The store's
//! answer shows whether the subscription was reset, paused or resumed.
//!
//! Invariant: offsets are reported only for the topic that the session is attached to.

use crate::changes::Changes;
use crate::filter::{self, RENEWAL_INTERVAL};
use crate::member::Member;
use crate::session::Session;
use crate::source::{Commits, SourceError, TopicSource};
use crate::sync::lock;
use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::health::DELIVERY_LIMIT;
use application_core::inbox::consume::chain;
use application_core::inbox::ports::{MemberReport, PAUSED, PartitionReport};
use application_core::store::StoreError;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The interval of status reports, and of identity checks while no records arrive.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How often a report is repeated while nothing changes.
/// A subscription without one for a minute counts as unserved.
const IDLE_REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Monitor<'a> {
    member: &'a Member,
    source: &'a dyn TopicSource,
    session: &'a Session,
}

impl<'a> Monitor<'a> {
    pub(crate) fn new(
        member: &'a Member,
        source: &'a dyn TopicSource,
        session: &'a Session,
    ) -> Self {
        Self { member, source, session }
    }

    /// Measures lag and reports it to the store.
    /// Returns when the subscription was reset, paused or resumed, which needs a new session.
    pub(crate) async fn run(&self) -> Result<(), StoreError> {
        let Self { member, source, session } = *self;
        let mut filter_recorded = Instant::now();
        let mut changes = Changes::of(&*member.stores.checkpoints);
        let mut last_report = None::<(MemberReport, Instant)>;
        loop {
            Sleep.sleep(REPORT_INTERVAL).await;
            let report = self.measure().await;

            // While other replicas accept contracts that this one lacks, always report: time alone
            // makes that overdue.
            let has_changed = changes.any() || !lock(&session.peers).contracts.is_empty();

            // Forgetting the last report makes a new one due.
            last_report.take_if(|(last, at)| {
                has_changed || *last != report || at.elapsed() >= IDLE_REPORT_INTERVAL
            });

            // A replay has no topic store, and reports nothing.
            let is_report_due = last_report.is_none();
            if let Some(store) = member.topic_store().filter(|_| is_report_due) {
                let topic = &member.topic;
                let group = &member.group;
                let saved = member.stores.checkpoints.report_status(topic, group, &report).await;

                match saved {
                    Ok(state) if state.stamp != session.stamp => return Ok(()),
                    Ok(_) if member.is_paused() != session.is_paused => return Ok(()),
                    Ok(state) => {
                        member.status.checkpointed(&state);
                        // Recording our accepted contracts also expires those of stopped members,
                        // which can block us.
                        let is_renewal_due = filter_recorded.elapsed() >= RENEWAL_INTERVAL
                            || !lock(&session.peers).contracts.is_empty();
                        if is_renewal_due
                            && filter::record(member, store, source, &state).await.is_ok()
                        {
                            filter_recorded = Instant::now();
                        }

                        // If this read fails, the next report repeats it.
                        if has_changed && filter::read_peers(member, session).await.is_ok() {
                            changes.polled();
                        }

                        last_report = Some((report.clone(), Instant::now()));
                        *lock(&session.state) = state;
                    }
                    Err(error @ StoreError::Refused { .. }) => return Err(error),
                    // The partitions report an unavailable store.
                    Err(_) => {}
                }
            }

            // After a failed report, a second request would only wait for the store again.
            if last_report.is_some() {
                self.save_delivery_counts().await;
                if let Some(store) = member.topic_store() {
                    // The next round repeats what fails.
                    let _ = member.incidents.save(member, store).await;
                }
            }

            self.show_lag(&report);
        }
    }

    /// Updates each partition's progress and lag in this process's status.
    fn show_lag(&self, report: &MemberReport) {
        let Self { member, session, .. } = *self;
        let state = lock(&session.state);
        for partition in &report.partitions {
            if let Some((next, end)) = partition.offsets {
                let saved = state.partitions.get(&partition.partition);
                let stored = saved.map_or(0, |saved| saved.stored);
                let checkpoint = saved.and_then(|saved| saved.checkpoint);
                let next = checkpoint.filter(|_| self.has_checkpoints()).unwrap_or(next);

                // A wait for another member has its own reason and limit.
                let waits_for_peer = lock(&session.waiting_for_peer).contains(&partition.partition);
                let has_work = next < end && !waits_for_peer && !session.is_paused;
                member.status.measured(partition.partition, next, has_work);

                // Records that the inbox has stored for later count as lag too.
                let lag = (end - next).max(0).saturating_add_unsigned(stored);
                member.status.lags(partition.partition, lag);
            }
        }
    }

    /// Whether progress is measured by the subscription's checkpoints. A replay uses its commits.
    fn has_checkpoints(&self) -> bool {
        self.member.checkpoint_store().is_some()
    }

    /// Saves the counts of successful and failed deliveries.
    /// Only charts use them, so errors are just logged.
    async fn save_delivery_counts(&self) {
        let member = self.member;
        let Some(store) = member.checkpoint_store() else {
            return;
        };

        let deliveries = &member.status.deliveries;
        let Some(counts) = lock(deliveries).start_write(Instant::now()) else {
            return;
        };

        let writer = lock(deliveries).member;
        match store.save_delivery_counts(writer, &counts).await {
            Ok(()) => lock(deliveries).mark_saved(&counts),
            Err(error) => tracing::debug!(
                subscription = member.consumer.id.as_str(),
                error = chain(&error),
                "cannot save the delivery counts; retrying"
            ),
        }
    }

    /// Builds the report: the next and the end offset of each owned partition, and the first reason
    /// why the member makes no progress, if there is one.
    async fn measure(&self) -> MemberReport {
        let Self { member, source, session } = *self;
        let mut owned = member.status.partitions();
        // A deleted topic has no partitions to own, and its last reports would go on showing no
        // lag.
        if owned.is_empty()
            && !member.status.stall_reasons().is_empty()
            && matches!(source.identify().await, Err(SourceError::Missing { .. }))
        {
            owned = lock(&session.state).partitions.keys().copied().collect();
        }

        let commits = if self.has_checkpoints() { Commits::Omit } else { Commits::Read };
        let offsets = source.offsets(owned.clone(), commits).await;

        // Offsets count only if the topic is still the same after they were read.
        let offsets = match offsets {
            Ok(offsets)
                if source
                    .identify()
                    .await
                    .is_ok_and(|(observed, _)| !session.is_outdated(&observed)) =>
            {
                offsets
            }
            _ => BTreeMap::new(),
        };

        let wait = filter::overdue_wait(member, session);
        member.status.waits_for_peer(wait.clone());
        let state = lock(&session.state);
        let report = |partition| PartitionReport {
            partition,
            offsets: offsets.get(&partition).map(|found| {
                // A commit must never become a checkpoint: after a restore it is ahead of the
                // database.
                let committed = state.resume_at(partition, found.commit.as_ref());
                let next = committed.filter(|_| !self.has_checkpoints());
                (next.unwrap_or(found.start), found.end)
            }),
            truncated: member.status.is_truncated(partition),
        };

        MemberReport {
            revision: session.stamp.revision,
            reason: member
                .status
                .stall_reasons()
                .into_iter()
                .next()
                .or(wait)
                .or_else(|| Some(member.status.without_progress(DELIVERY_LIMIT)?.reason))
                .or_else(|| session.is_paused.then(|| PAUSED.to_owned())),
            partitions: owned.into_iter().map(report).collect(),
        }
    }
}
