//! The background jobs that run beside the relay. `serve` and programs that embed the relay run the same list.
//!
//! Invariant: no job decides an event's outcome, and any number of processes may run the jobs at once.

mod adoption;
mod append_check;
pub(crate) mod backlog;
mod erasure;
pub(crate) mod failing_contracts;
mod handover;
mod history;
pub mod ports;
pub(crate) mod reconciliation;

pub use crate::health::jobs::{FailureReporter, Observation, Observer};
pub use adoption::adoption_findings;
pub use handover::TopicWatch;

use crate::clock::Timer;
use crate::health::HealthMonitor;
use crate::jobs::ports::{MaintenanceStore, TruncatePolicy};
use crate::operator::ports::{OperatorStore, OperatorView, Retention};
use crate::store::StoreError;
use domain_core::capacity::BacklogQuota;
use futures_util::future::{BoxFuture, join_all};
use std::sync::Arc;
use std::time::Duration;

/// Events of a bulk action that one transaction resolves. It must finish in time on a busy server too.
pub const BULK_STEP_EVENTS: u32 = 25;
/// The pause between those transactions. Each locks every lane, so the relay needs a gap.
pub const BULK_STEP_PAUSE: Duration = Duration::from_millis(20);

const QUEUE_INTERVAL: Duration = Duration::from_secs(1);
const BULK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a user without the privileges checks whether they have been granted.
const BULK_REFUSED_INTERVAL: Duration = Duration::from_secs(60);
const RETENTION_INTERVAL: Duration = Duration::from_secs(60);
/// Events removed in one transaction.
const RETENTION_BATCH: u32 = 5_000;

/// The background jobs and their ports.
pub struct BackgroundJobs {
    /// Runs retention. The relay's privileges are enough.
    pub store: Arc<dyn OperatorStore>,
    /// Reads the backlog. The relay's privileges are enough.
    pub view: Arc<dyn OperatorView>,
    /// Runs approved bulk actions, which needs an operator's privileges.
    pub operator_store: Arc<dyn OperatorStore>,
    /// Required for PostgreSQL. `None` for SQLite, which releases parked events in one transaction.
    pub queue: Option<Arc<dyn MaintenanceStore>>,
    /// Required to use added Kafka partitions. `None` for a broker without partitions.
    pub topics: Option<TopicWatch>,
    /// Paces the jobs.
    pub timer: Arc<dyn Timer>,
    /// Receives findings.
    pub health: Arc<HealthMonitor>,
    /// Receives measurements and failures.
    pub observer: Arc<dyn Observer>,
    /// Limits and policies.
    pub settings: Settings,
}

/// Limits and policies of the jobs.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// How long resolved events are kept.
    pub retention: Duration,
    /// When the queue is truncated.
    pub truncate: TruncatePolicy,
    /// The backlog limits that raise findings.
    pub backlog: BacklogQuota,
}

impl BackgroundJobs {
    /// Runs every job until the future is dropped. Failed requests are retried.
    pub async fn run(self) {
        let mut jobs: Vec<BoxFuture<'_, ()>> = vec![
            Box::pin(self.apply_retention()),
            Box::pin(self.monitor_backlog()),
            Box::pin(self.run_bulk_actions()),
        ];
        if let Some(queue) = &self.queue {
            jobs.push(Box::pin(self.maintain_queue(queue.as_ref())));
            jobs.push(Box::pin(self.index_history(queue.as_ref())));
            jobs.push(Box::pin(self.check_appends(queue.as_ref())));
        }
        if let Some(adoptions) = self.queue.as_deref().and_then(MaintenanceStore::adoptions) {
            jobs.push(Box::pin(self.release_adopted_rows(adoptions)));
            jobs.push(Box::pin(self.monitor_adoptions(adoptions)));
        }
        if let Some(erasures) = self.operator_store.erasure_store() {
            jobs.push(Box::pin(self.run_erasures(erasures)));
        }
        if let Some(topics) = &self.topics {
            jobs.push(Box::pin(self.record_topic_ids(topics)));
            jobs.push(Box::pin(self.complete_handovers(topics)));
            if let Some(store) = self.store.reconciliation() {
                jobs.push(Box::pin(self.reconcile(store, topics.inspector.as_ref())));
            }
        }
        join_all(jobs).await;
    }

    fn failures(&self, job: &'static str) -> FailureReporter<'_> {
        FailureReporter::new(job, self.observer.as_ref())
    }

    async fn maintain_queue(&self, queue: &dyn MaintenanceStore) {
        let mut failures = self.failures("queue maintenance");
        loop {
            failures.check(queue.maintain(self.settings.truncate).await);
            self.timer.sleep(QUEUE_INTERVAL).await;
        }
    }

    async fn apply_retention(&self) {
        let mut failures = self.failures("retention");
        let retention = Retention {
            older_than: self.settings.retention,
            limit: RETENTION_BATCH,
        };
        loop {
            let mut removed = 0;
            while let Some(batch) = failures.check(self.store.remove_old(&retention).await) {
                removed += batch;
                if batch < u64::from(RETENTION_BATCH) {
                    break;
                }
            }
            if removed > 0 {
                self.observer.observe(Observation::Removed(removed));
            }
            self.timer.sleep(RETENTION_INTERVAL).await;
        }
    }

    async fn run_bulk_actions(&self) {
        let (mut failures, mut reported) = (self.failures("bulk actions"), false);
        loop {
            let pause = match self.operator_store.advance(BULK_STEP_EVENTS).await {
                Err(StoreError::Refused {
                    what,
                    unready: true,
                }) => {
                    if !std::mem::replace(&mut reported, true) {
                        self.observer
                            .observe(Observation::BulkActionsUnavailable(&what));
                    }
                    BULK_REFUSED_INTERVAL
                }
                step => match failures.check(step) {
                    Some(1..) => BULK_STEP_PAUSE,
                    _ => BULK_INTERVAL,
                },
            };
            self.timer.sleep(pause).await;
        }
    }
}
