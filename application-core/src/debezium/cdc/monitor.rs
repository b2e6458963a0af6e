//! The background job that checks CDC connectors, restarts failed tasks, and confirms that events
//! reach their topics. It watches each role: the production connector, and the shadow, which is a
//! trial. A gap means that a connector may have skipped events.
//!
//! Invariant: any number of processes may run it at once. It never switches to polling.

use super::findings;
use super::{Cdc, CdcError, CdcStatus};
use crate::clock::Timer;
use crate::debezium::ports::cdc::CdcStore;
use crate::debezium::ports::connect::ConnectorAction;
use crate::health::HealthMonitor;
use crate::health::jobs::JobObserver;
use domain_core::cdc::ConnectorRole;
use futures_util::future::{join, join_all};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);
const UNCONFIGURED_INTERVAL: Duration = Duration::from_secs(15);
/// Checks between two restarts of a failed task, about one minute.
const RESTART_CHECKS: u32 = 30;

/// The job and its ports.
pub struct CdcMonitor {
    /// The connectors. The relay's database privileges are enough.
    pub cdc: Cdc,
    /// Paces the job.
    pub timer: Arc<dyn Timer>,
    /// Receives findings.
    pub health: Arc<HealthMonitor>,
    /// Receives refusals of the store.
    pub observer: Arc<dyn JobObserver>,
    /// Receives each status; `None` if the role has no connector or the database is unavailable.
    pub measure: Measure,
}

type Measure = Box<dyn Fn(ConnectorRole, Option<&CdcStatus>) + Send + Sync>;
/// Why the topics could not be compared with the outbox, unless the error is transient.
type Unreadable = Mutex<Option<String>>;

impl CdcMonitor {
    /// Runs until the future is dropped.
    pub async fn run(&self) {
        let watch = async |role: &ConnectorRole| {
            let unreadable = Unreadable::default();
            // Separate loops, so that a long comparison does not delay a finding.
            join(self.verify(*role, &unreadable), self.confirm(*role, &unreadable)).await;
        };
        join_all(ConnectorRole::ALL.iter().map(watch).collect::<Vec<_>>()).await;
    }

    /// Keeps checking the connector, and reports its findings: the conditions that operators see.
    /// `job.call` shows the watchdog that the job is alive, and `job.check` records whether a round
    /// has succeeded.
    async fn verify(&self, role: ConnectorRole, unreadable: &Unreadable) {
        let job = self.health.job("CDC monitoring", Some(self.observer.as_ref()));
        job.allow_long_calls();

        // The first restart is not delayed.
        let mut checks_since_restart = RESTART_CHECKS;
        loop {
            match job.call(self.cdc.verify(role)).await {
                Ok(mut status) => {
                    job.check(Ok(()));
                    self.report_measurements(role, status.as_ref());

                    if let Some(status) = &mut status {
                        let reason =
                            unreadable.lock().unwrap_or_else(PoisonError::into_inner).clone();
                        if let Some(reason) = reason {
                            status.findings.insert(0, findings::unreadable(status, &reason));
                        }

                        checks_since_restart = checks_since_restart.saturating_add(1);
                        if checks_since_restart > RESTART_CHECKS
                            && job.call(self.restart_if_failed(status)).await
                        {
                            checks_since_restart = 0;
                        }
                    }

                    self.health.set_findings(
                        role.as_str(),
                        status.map(findings::alerts).unwrap_or_default(),
                    );
                }
                Err(error) => {
                    (self.measure)(role, None);
                    // Kafka Connect's failures are part of a status, and do not count here.
                    if let CdcError::Store(error) = error {
                        job.check::<()>(Err(error));
                    }
                }
            }
            self.timer.sleep(INTERVAL).await;
        }
    }

    fn report_measurements(&self, role: ConnectorRole, status: Option<&CdcStatus>) {
        (self.measure)(role, status);
        if role == ConnectorRole::Production {
            self.health.set_cdc_active(status.is_some_and(|status| status.connector.active));
            self.health.set_connector_position(status.and_then(|status| status.slot_lsn));
        }
    }

    /// Connect never restarts a failed task, even if the cause was a passing outage. The task
    /// resumes from its committed offset, so a restart skips nothing. Returns whether Connect has
    /// accepted a restart. A production connector is needed only while it is `active`, which means
    /// that it publishes the outbox, and a `retiring` one is being removed.
    async fn restart_if_failed(&self, status: &CdcStatus) -> bool {
        let connector = &status.connector;
        let needed = connector.active || connector.role == ConnectorRole::Shadow;
        let restart = || self.cdc.connect.apply(&connector.name, ConnectorAction::RestartFailed);
        needed
            && connector.gap.is_none()
            && !connector.retiring
            && status.failure().is_some()
            && restart().await.is_ok()
    }

    /// Keeps looking for the connector's events in their topics.
    async fn confirm(&self, role: ConnectorRole, unreadable: &Unreadable) {
        loop {
            let reason = match self.cdc.confirm(role).await {
                Err(error)
                    if !error.is_transient() && !matches!(error, CdcError::NoConnector(_)) =>
                {
                    Some(error.to_string())
                }
                _ => None,
            };
            *unreadable.lock().unwrap_or_else(PoisonError::into_inner) = reason;
            self.timer.sleep(INTERVAL).await;
        }
    }
}

/// Runs in place of [`CdcMonitor`] in a process without CDC settings, and reports if they become
/// necessary.
pub async fn watch_unconfigured(store: &dyn CdcStore, timer: &dyn Timer, health: &HealthMonitor) {
    let role = ConnectorRole::Production;
    loop {
        if let Ok(connector) = store.connector(role).await {
            let active = connector.is_some_and(|connector| connector.active);
            health.set_cdc_active(active);
            health.set_findings(role.as_str(), Vec::from_iter(active.then(findings::unmonitored)));
        }
        timer.sleep(UNCONFIGURED_INTERVAL).await;
    }
}
