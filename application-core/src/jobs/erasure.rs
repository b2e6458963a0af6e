//! The job that advances erasures, which permanently delete the events that an operator selected.

use super::{BULK_REFUSED_INTERVAL, BULK_STEP_PAUSE, BackgroundJobs};
use crate::health::Job;
use crate::history::ports::erasure::ErasureStore;
use crate::store::StoreError;
use std::time::Duration;

const IDLE_INTERVAL: Duration = Duration::from_secs(5);

impl BackgroundJobs {
    pub(super) async fn run_erasures(&self, job: Job<'_>, store: &dyn ErasureStore) {
        job.allow_long_calls();
        loop {
            // `None` advances any erasure. The result says whether more can be done at once.
            let pause = match store.advance(None).await {
                // The database user lacks an operator's privileges, which is normal for a relay.
                // The job for bulk actions reports that.
                Err(StoreError::Refused { unready: true, .. }) => {
                    job.succeeded();
                    BULK_REFUSED_INTERVAL
                }
                step => match job.check(step) {
                    Some(true) => BULK_STEP_PAUSE,
                    _ => IDLE_INTERVAL,
                },
            };
            self.timer.sleep(pause).await;
        }
    }
}
