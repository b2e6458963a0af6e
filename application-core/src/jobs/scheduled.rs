//! Moves scheduled events to the outbox when they are due.

use super::BackgroundJobs;
use crate::health::{Finding, Job};
use crate::operator::ports::scheduled::Schedule;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a step that found work. It lets the relay keep up, so that a burst does not
/// queue ahead of ordinary events.
const BUSY_PAUSE: Duration = Duration::from_millis(40);

impl BackgroundJobs {
    pub(super) async fn release_scheduled(&self, job: Job<'_>, schedule: &dyn Schedule) {
        loop {
            // `None` after a failure, `Some(None)` if no event is due, and otherwise the number of
            // events that were moved or deferred.
            let step = job.check(schedule.release_due().await);

            // The store says why due events are not entering the outbox, if that is so.
            let stall_reason = match step {
                // The schedule cannot be stalled if nothing is due.
                Some(None) => Ok(None),
                _ => job.call(schedule.stall()).await,
            };
            if let Ok(stall_reason) = stall_reason {
                let finding = stall_reason.as_deref().map(Finding::schedule_stalled);
                self.health.set_findings("scheduling", finding.into_iter().collect());
            }

            let is_busy = matches!(step, Some(Some(1..)));
            self.timer.sleep(if is_busy { BUSY_PAUSE } else { INTERVAL }).await;
        }
    }
}
