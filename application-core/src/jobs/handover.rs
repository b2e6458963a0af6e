//! Records the ids of the relay's topics, and completes handovers. Adding partitions moves keys, so
//! a handover keeps new events pending until the consumer groups have finished the old partitions.
//!
//! A topic's *identity* is its cluster id and topic id. `job.call` shows the watchdog that a job is
//! not hung, and `job.check` records a round's result for the health report.
//!
//! Invariant: a handover completes only when every group is seen at the old end offsets.
//! Any error keeps it waiting.

use super::{BackgroundJobs, Observation};
use crate::health::{About, Finding, Job};
use crate::jobs::ports::{Handover, HandoverStore, PartitionOffsets, TopicInspector};
use crate::store::StoreError;
use domain_core::severity::code;
use domain_core::topic::TopicIdentity;
use std::sync::Arc;
use std::time::Duration;

const IDENTITY_INTERVAL: Duration = Duration::from_secs(5);
const HANDOVER_INTERVAL: Duration = Duration::from_secs(2);

/// The ports for watching the relay's topics.
pub struct TopicWatch {
    /// Stores topic ids and handovers.
    pub store: Arc<dyn HandoverStore>,
    /// Reads them from the broker.
    pub inspector: Arc<dyn TopicInspector>,
}

/// Why a handover keeps waiting.
#[derive(Debug, thiserror::Error)]
enum Incomplete {
    #[error("group {group}: {reason}")]
    Offsets { group: String, reason: crate::BrokerError },
    #[error("{}", .0.join(", "))]
    Behind(Vec<String>),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl BackgroundJobs {
    pub(super) async fn record_topic_ids(&self, job: Job<'_>, watch: &TopicWatch) {
        job.allow_long_calls();
        loop {
            let mut round = Ok(());
            for (destination, topic) in &watch.inspector.topics() {
                // Without an identity, skip the topic: the relay already reports unavailable
                // brokers and missing topics.
                if let Some(identity) = job.call(watch.inspector.identify(topic)).await {
                    let recorded = watch.store.record_topic(destination, topic, &identity);
                    round = round.and(job.call(recorded).await);
                }
            }
            job.check(round);
            self.timer.sleep(IDENTITY_INTERVAL).await;
        }
    }

    pub(super) async fn complete_handovers(&self, job: Job<'_>, watch: &TopicWatch) {
        job.allow_long_calls();
        loop {
            if let Some(mut due) = job.check(watch.store.due_handovers().await) {
                // Another service's destination may be on another cluster, or need credentials.
                let own = watch.inspector.topics();
                due.retain(|handover| own.iter().any(|(name, _)| *name == handover.destination));
                // The connections for reading group offsets are needed only during a handover.
                if due.is_empty() {
                    watch.inspector.disconnect();
                }

                let mut findings = Vec::new();
                for mut handover in due {
                    match watch.complete(&job, &mut handover).await {
                        Ok(()) => self
                            .observer
                            .observe(Observation::HandoverCompleted(&handover.destination)),
                        Err(reason) => {
                            findings.push(waiting_finding(&handover.destination, &reason))
                        }
                    }
                }
                self.health.set_findings("handovers", findings);
            }
            self.timer.sleep(HANDOVER_INTERVAL).await;
        }
    }
}

impl TopicWatch {
    /// Completes a handover, or returns what it waits for.
    async fn complete(&self, job: &Job<'_>, handover: &mut Handover) -> Result<(), Incomplete> {
        let mut behind = Vec::new();
        for group in handover.groups.clone() {
            let read =
                self.inspector.group_offsets(&handover.topic, &group, handover.old_partitions);
            let (identity, offsets) = job
                .call(read)
                .await
                .map_err(|reason| Incomplete::Offsets { group: group.clone(), reason })?;

            // The first reading fixes the offsets that every group must reach. They are measured
            // again if the topic was recreated, because the old ones then mean nothing.
            if handover.end_offsets.is_none() || handover.identity.change_to(&identity).is_some() {
                handover.end_offsets =
                    Some(offsets.iter().map(|partition| partition.end).collect());
                handover.identity = identity;
                job.call(self.store.save_handover(handover)).await?;
            }

            let targets = offsets.iter().zip(handover.end_offsets.iter().flatten());
            let left: i64 = targets
                .map(|(offsets, target)| remaining(offsets, *target, &handover.identity))
                .sum();
            if left > 0 {
                behind.push(format!("group {group} has {left} records left"));
            }
        }

        if !behind.is_empty() {
            return Err(Incomplete::Behind(behind));
        }
        Ok(job.call(self.store.complete_handover(handover)).await?)
    }
}

/// The records below `target` that are still in the log and that the group has not committed.
fn remaining(offsets: &PartitionOffsets, target: i64, identity: &TopicIdentity) -> i64 {
    // A commit counts if it belongs to this topic, however often the group's offsets have been
    // reset. Revision 0 stands for the time before any reset.
    let earliest_revision = 0;
    let committed =
        offsets.commit.as_ref().and_then(|commit| commit.offset_in(identity, earliest_revision));
    let first_unread = committed.unwrap_or(0).max(offsets.start);
    let end = target.min(offsets.end);
    (end - first_unread).max(0)
}

fn waiting_finding(destination: &str, reason: &Incomplete) -> Finding {
    Finding {
        code: code::HANDOVER_WAITS,
        about: destination.parse().map_or(About::Whole("outbox"), About::Destination),
        stops: &[],
        text: format!(
            "new events wait until consumers finish the old partitions: {reason}. \
             `countersign subscriptions force-handover {destination}` sends them now, possibly out of order"
        ),
    }
}
