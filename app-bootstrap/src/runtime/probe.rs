//! Copies the broker's state to the health monitor, the metrics and the *descriptor*, which
//! `countersign describe` prints. It also logs health changes.

use super::broker::ManagedBroker;
use super::descriptor::Descriptor;
use super::lifecycle::Runtime;
use super::reload::NewDestinations;
use outbound_telemetry::log_entries;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl Runtime {
    /// Marks the process as started, and probes the broker from now on, so that an outage is
    /// noticed even when there is nothing to send. Health changes are not logged while
    /// `new_destinations` are loading.
    pub(crate) fn spawn_health_probe(
        &mut self,
        broker: Arc<dyn ManagedBroker>,
        descriptor: Descriptor,
        mut new_destinations: Option<NewDestinations>,
    ) {
        let health = self.health.clone();
        let metrics = self.metrics.clone();
        let producer = broker.clone().producer();
        let stopped = self.supervisor.stopped();
        health.probe(producer.as_ref());
        health.start();

        self.supervisor.spawn_worker("health probe", async move {
            let mut stopped = pin!(stopped);
            let mut ticks = interval(PROBE_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

            loop {
                tokio::select! {
                    biased;
                    () = &mut stopped => return Ok(()),
                    _ = ticks.tick() => {}
                }

                let status = broker.status()?;
                health.probe(producer.as_ref());
                health.set_throttling(status.throttling);
                health.set_findings("topic settings", status.findings.clone());

                // A destination that was just added to the configuration counts as missing until it
                // is loaded, which is not worth a warning. `are_loading` also triggers that reload.
                let new = new_destinations.as_mut();
                let is_loading =
                    new.is_some_and(|new| new.are_loading(&health, &status.destinations));
                if !is_loading {
                    log_entries(health.take_log_entries());
                }
                if let Some(usage) = status.usage {
                    metrics.set_producer(usage);
                }
                descriptor.observe(status, &health);
            }
        });
    }
}
