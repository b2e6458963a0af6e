//! Keeps the index for event search close behind the writers.

use super::BackgroundJobs;
use crate::health::Job;
use crate::jobs::ports::MaintenanceStore;
use std::time::Duration;

/// Searches scan the events that are not indexed yet, so this bounds their cost on a busy outbox.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause between steps while existing events are indexed, which leaves the database time for
/// other work.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);

impl BackgroundJobs {
    pub(super) async fn index_history(&self, job: Job<'_>, store: &dyn MaintenanceStore) {
        loop {
            // `None` if the step failed, which `check` records for the health report.
            let has_more_to_index = job.check(store.index_history().await);
            let pause = match has_more_to_index {
                Some(true) => CATCH_UP_PAUSE,
                Some(false) | None => INTERVAL,
            };
            self.timer.sleep(pause).await;
        }
    }
}
