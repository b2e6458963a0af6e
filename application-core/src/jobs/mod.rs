//! The background jobs that run beside the relay. They do maintenance, report findings, and apply
//! bulk actions in small steps. `serve` and programs that embed the relay run the same list.
//!
//! Invariant: no job decides an event's outcome, and any number of processes may run the jobs at
//! once.

mod adoption;
mod append_check;
pub(crate) mod backlog;
mod delivery;
mod erasure;
pub(crate) mod failing_contracts;
mod handover;
mod history;
pub mod ports;
pub(crate) mod reconciliation;
mod scheduled;
mod step_size;

use crate::debezium::adopt::AdoptionQueue;
pub use crate::health::jobs::{JobObserver, Observation};
use crate::history::ports::erasure::ErasureStore;
use crate::history::ports::reconciliation::ReconciliationStore;
use crate::operator::ports::scheduled::Schedule;
pub use adoption::adoption_findings;
pub use adoption::inspect_adoptions;
pub use handover::TopicWatch;

use crate::clock::Timer;
use crate::health::{HealthMonitor, Job};
use crate::jobs::ports::{MaintenanceStore, TruncatePolicy};
use crate::operator::ports::{OperatorStore, OperatorView, Retention};
use crate::signal::Signal;
use crate::store::StoreError;
use domain_core::capacity::BacklogQuota;
use futures_util::future::{BoxFuture, join_all};
use std::sync::Arc;
use std::time::Duration;
use step_size::StepSize;

/// Events of a bulk action that one transaction resolves.
/// It must finish in time on a busy server too.
pub const BULK_STEP_EVENTS: u32 = 25;
/// The pause between those transactions. Each locks every lane, so the relay needs a gap.
pub const BULK_STEP_PAUSE: Duration = Duration::from_millis(20);

const QUEUE_INTERVAL: Duration = Duration::from_secs(1);
const BULK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a user without the privileges checks whether they have been granted.
const BULK_REFUSED_INTERVAL: Duration = Duration::from_secs(60);
const RETENTION_INTERVAL: Duration = Duration::from_secs(60);
/// Events that one transaction examines.
const RETENTION_BATCH: u32 = 5_000;

/// The background jobs and their ports.
pub struct BackgroundJobs {
    /// Runs retention. The relay's privileges are enough.
    pub store: Arc<dyn OperatorStore>,
    /// Reads the backlog. The relay's privileges are enough.
    pub view: Arc<dyn OperatorView>,
    /// Runs approved bulk actions, which needs an operator's privileges.
    pub operator_store: Arc<dyn OperatorStore>,
    /// Required for PostgreSQL. `None` for SQLite, which needs no job to release the events that
    /// were parked behind a failed one.
    pub queue: Option<Arc<dyn MaintenanceStore>>,
    /// `None` for a store without adopted tables (applications' own outbox tables).
    pub adoptions: Option<Arc<dyn AdoptionQueue>>,
    /// `None` for a store without scheduled events.
    pub schedule: Option<Arc<dyn Schedule>>,
    /// Needs an operator's privileges. `None` for a store without erasures.
    pub erasures: Option<Arc<dyn ErasureStore>>,
    /// `None` for a store without reconciliation.
    pub reconciliation: Option<Arc<dyn ReconciliationStore>>,
    /// Required to use added Kafka partitions. `None` for a broker without partitions.
    pub topics: Option<TopicWatch>,
    /// Returns the profile's destinations, to which its retention period applies.
    pub destinations: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Paces the jobs.
    pub timer: Arc<dyn Timer>,
    /// Receives findings.
    pub health: Arc<HealthMonitor>,
    /// Receives measurements and failures.
    pub observer: Arc<dyn JobObserver>,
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
    /// `appended` is raised whenever an adopted table's rows become events.
    pub async fn run(self, appended: &Signal) {
        let mut jobs = vec![
            self.start("retention", |job| self.apply_retention(job)),
            self.start("backlog check", |job| self.monitor_backlog(job)),
            self.start("bulk actions", |job| self.run_bulk_actions(job)),
        ];
        if let Some(queue) = self.queue.as_deref() {
            jobs.extend([
                self.start("queue maintenance", |job| self.maintain_queue(job, queue)),
                self.start("history index", |job| self.index_history(job, queue)),
                self.start("append check", |job| self.check_appends(job, queue)),
                self.start("delivery check", |job| self.check_delivery(job, queue)),
            ]);
        }

        if let Some(queue) = self.adoptions.as_deref() {
            jobs.extend([
                self.start("adopted rows", |job| self.release_adopted_rows(job, queue, appended)),
                self.start("adoption check", |job| self.monitor_adoptions(job, queue)),
            ]);
        }

        if let Some(schedule) = self.schedule.as_deref() {
            jobs.push(self.start("scheduling", |job| self.release_scheduled(job, schedule)));
        }
        if let Some(erasures) = self.erasures.as_deref() {
            jobs.push(self.start("erasure", |job| self.run_erasures(job, erasures)));
        }

        if let Some(topics) = &self.topics {
            jobs.extend([
                self.start("recording topic ids", |job| self.record_topic_ids(job, topics)),
                self.start("partition handovers", |job| self.complete_handovers(job, topics)),
            ]);
            if let Some(store) = self.reconciliation.as_deref() {
                let topics = topics.inspector.as_ref();
                jobs.push(self.start("reconciliation", |job| self.reconcile(job, store, topics)));
            }
        }
        join_all(jobs).await;
    }

    /// A job is watched from its start, so one that never reports a success becomes a finding. It
    /// reports each result through `Job::check`, which returns the value of a success.
    fn start<'a, F: Future<Output = ()> + Send + 'a>(
        &'a self,
        name: &'static str,
        run: impl FnOnce(Job<'a>) -> F,
    ) -> BoxFuture<'a, ()> {
        Box::pin(run(self.health.job(name, Some(self.observer.as_ref()))))
    }

    async fn maintain_queue(&self, job: Job<'_>, queue: &dyn MaintenanceStore) {
        loop {
            job.check(queue.maintain(self.settings.truncate).await);
            self.timer.sleep(QUEUE_INTERVAL).await;
        }
    }

    /// Deletes expired events in steps until none is left or a step fails, and then sleeps.
    async fn apply_retention(&self, job: Job<'_>) {
        let mut size = StepSize::new(RETENTION_BATCH);
        loop {
            let mut removed = 0;
            let mut more = true;
            while more {
                let step = self.retention_step(size.get()).await;
                size.adjust(&step);
                let step = job.check(step).unwrap_or_default();
                removed += step.removed;
                more = step.more;
            }

            if removed > 0 {
                self.observer.observe(Observation::Removed(removed));
            }
            self.timer.sleep(RETENTION_INTERVAL).await;
        }
    }

    /// Deletes a batch of expired events. Services with other retention periods may share the
    /// store, so this declares its own period first, and uses the one that the store returns.
    async fn retention_step(
        &self,
        limit: u32,
    ) -> Result<crate::operator::ports::RetentionStep, StoreError> {
        let mut older_than = self.settings.retention;
        if let Some(queue) = &self.queue {
            older_than = queue.declare_retention(&(self.destinations)(), older_than).await?;
        }
        self.store.retention_step(&Retention { older_than, limit }).await
    }

    async fn run_bulk_actions(&self, job: Job<'_>) {
        let mut reported = false;
        loop {
            let pause = match self.operator_store.advance(BULK_STEP_EVENTS).await {
                // The database user lacks an operator's privileges, which is normal for a relay.
                Err(StoreError::Refused { what, unready: true }) => {
                    if !reported {
                        reported = true;
                        self.observer.observe(Observation::BulkActionsUnavailable(&what));
                    }
                    job.succeeded();
                    BULK_REFUSED_INTERVAL
                }
                // The result is the number of processed items. Unless it is 0, more may remain.
                step => match job.check(step) {
                    Some(1..) => BULK_STEP_PAUSE,
                    _ => BULK_INTERVAL,
                },
            };
            self.timer.sleep(pause).await;
        }
    }
}
