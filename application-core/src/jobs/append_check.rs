//! Reports conditions under which appends fail.

use super::BackgroundJobs;
use super::ports::MaintenanceStore;
use crate::health::AppendObstacle;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);

impl BackgroundJobs {
    pub(super) async fn check_appends(&self, store: &dyn MaintenanceStore) {
        let mut failures = self.failures("append check");
        loop {
            if let Some(obstacles) = failures.check(store.append_obstacles().await) {
                let findings = obstacles.iter().map(AppendObstacle::finding);
                self.health.set_findings("appends", findings.collect());
            }
            self.timer.sleep(INTERVAL).await;
        }
    }
}
