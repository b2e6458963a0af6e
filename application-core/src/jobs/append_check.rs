//! A background job that reports, as health findings, the conditions under which applications
//! cannot append events to the outbox.

use super::BackgroundJobs;
use super::ports::MaintenanceStore;
use crate::health::{AppendObstacle, Job};
use std::sync::atomic::Ordering;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);

impl BackgroundJobs {
    pub(super) async fn check_appends(&self, job: Job<'_>, store: &dyn MaintenanceStore) {
        loop {
            if let Some(mut obstacles) = job.check(store.append_obstacles().await) {
                // A process that only consumes does not need a published contract (event type).
                if self.health.only_consumes.load(Ordering::Relaxed) {
                    obstacles
                        .retain(|obstacle| !matches!(obstacle, AppendObstacle::NothingPublished));
                }
                let findings = obstacles.iter().map(AppendObstacle::finding);
                self.health.set_findings("appends", findings.collect());
            }
            self.timer.sleep(INTERVAL).await;
        }
    }
}
