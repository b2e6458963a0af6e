//! When this process last saw the outbox's publishers succeed: the relay, and a CDC connector.

use super::HealthMonitor;
use domain_core::cdc::Lsn;
use domain_core::instant::MonotonicInstant;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Successes {
    pub(super) acknowledgement: Option<MonotonicInstant>,
    connector_position: Option<Lsn>,
    connector_progress: Option<MonotonicInstant>,
}

impl HealthMonitor {
    /// The time since the relay last recorded a broker's acknowledgement.
    pub fn since_acknowledgement(&self) -> Option<Duration> {
        Some(self.state().successes.acknowledgement?.until(self.clock.now()))
    }

    /// The time since the production connector's slot was last seen to advance.
    pub fn since_connector_progress(&self) -> Option<Duration> {
        Some(self.state().successes.connector_progress?.until(self.clock.now()))
    }

    /// Records the position of the connector's replication slot. The first one seen does not count
    /// as progress, because the connector may have stopped there long ago.
    pub(crate) fn set_connector_position(&self, position: Option<Lsn>) {
        let successes = &mut self.state().successes;
        let before = std::mem::replace(&mut successes.connector_position, position);
        if before.is_some() && position > before {
            successes.connector_progress = Some(self.clock.now());
        }
    }
}
