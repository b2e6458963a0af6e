//! Samples the first pending event of each lane, to notice a lane that delivers nothing and reports
//! no error.

use super::BackgroundJobs;
use super::ports::MaintenanceStore;
use crate::health::Job;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(15);

impl BackgroundJobs {
    pub(super) async fn check_delivery(&self, job: Job<'_>, store: &dyn MaintenanceStore) {
        loop {
            // A lane's head is its first pending event. `check` returns `None` after a failure.
            if let Some(mut heads) = job.check(store.lane_heads().await) {
                // Several services may share the outbox. Each reports its own destinations.
                if let Some(watch) = &self.topics {
                    let own_destinations = watch.inspector.topics();
                    heads.retain(|head| {
                        own_destinations
                            .iter()
                            .any(|(name, _)| name == head.lane.destination.as_str())
                    });
                }
                self.health.set_lane_heads(heads);
            }
            self.timer.sleep(INTERVAL).await;
        }
    }
}
