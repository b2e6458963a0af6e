//! The faults of a subscription's workers, which the run causes at their connections.

use super::SubscriptionFaultRun;
use crate::app::eventually;
use std::time::Duration;
use testkit::tcp_proxy::{Outage, TcpProxy};

/// Longer than the subscription's `timeout`.
const OUTAGE_TIME: Duration = Duration::from_secs(7);

impl SubscriptionFaultRun {
    fn workers(&mut self) -> &mut TcpProxy {
        self.workers.as_mut().expect("the run has workers")
    }

    /// Freezes or silences the workers at a random message, while records arrive.
    pub(super) async fn interrupt_workers(&mut self, outage: Outage) {
        self.write(5, None).await;
        let messages = self.random.below(40);
        self.workers().start_outage_after(outage, messages);
        self.workers().outage_started().await;

        self.write(10, None).await;
        crate::pass(OUTAGE_TIME).await;
        self.workers().end_outage();
    }

    /// Without workers, the status must page, and no record may be held for that.
    pub(super) async fn remove_workers(&mut self) {
        self.settle().await;
        self.workers().cut().await;
        self.write(15, None).await;

        eventually("the status names the missing worker", async || {
            let status = self.app.output(&["status"]).stdout;
            String::from_utf8_lossy(&status)
                .contains("no running worker has a handler")
                .then_some(())
        })
        .await;
        self.workers().restore().await;
    }
}
