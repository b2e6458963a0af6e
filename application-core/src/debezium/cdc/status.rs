//! Checks a CDC connector in PostgreSQL and Kafka Connect for skipped events (a gap) and changed
//! settings (drift).
//!
//! Invariant: the database checks run even while Kafka Connect is unreachable.

use super::findings;
use super::setup::version_problem;
use super::{Cdc, CdcError, config};
use crate::debezium::ports::cdc::{Connector, Gap};
use crate::debezium::ports::connect::{ConnectError, ConnectorStatus, SourceOffset};
use crate::health::Finding;
use domain_core::cdc::{ConnectorRole, GapCause, Lsn, Positions};

/// The verified state of a connector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CdcStatus {
    /// The database's view.
    pub connector: Connector,
    /// Connect's view; `Ok(None)` if it does not know the connector.
    pub task: Result<Option<ConnectorStatus>, ConnectError>,
    /// The connector's problems.
    pub findings: Vec<Finding>,
    /// Events not yet found in their topics.
    pub unconfirmed: u64,
    /// The slot's `confirmed_flush_lsn`.
    pub slot_lsn: Option<Lsn>,
    /// The end of the last transaction in Connect's committed offset.
    pub connect_lsn: Option<Lsn>,
}

/// An existing connector's state in Kafka Connect.
struct Live {
    status: ConnectorStatus,
    offset: Option<SourceOffset>,
    drift: Vec<String>,
}

impl CdcStatus {
    /// Whether the task runs and uses the slot.
    pub fn is_streaming(&self) -> bool {
        matches!(&self.task, Ok(Some(task)) if task.is_running())
            && self.connector.slot.is_some_and(|slot| slot.active)
    }

    /// Whether the connector is stopped or deleted, and has released the slot.
    pub fn is_stopped(&self) -> bool {
        let stopped =
            |task: &Option<ConnectorStatus>| task.as_ref().is_none_or(ConnectorStatus::is_stopped);
        self.task.as_ref().is_ok_and(stopped)
            && !self.connector.slot.is_some_and(|slot| slot.active)
    }

    /// Whether the connector streams and nothing is wrong.
    pub fn is_ready(&self) -> bool {
        self.is_streaming() && self.findings.is_empty()
    }

    /// The unresolved gap.
    pub fn gap(&self) -> Option<&Gap> {
        self.connector.gap.as_ref().filter(|gap| !gap.resolved)
    }

    /// Whether Connect's committed offset and the slot have both reached `lsn`.
    pub fn covers(&self, lsn: Lsn) -> bool {
        self.connect_lsn.min(self.slot_lsn) >= Some(lsn)
    }

    /// The failure of the connector or its task.
    pub fn failure(&self) -> Option<&str> {
        self.task.as_ref().ok()?.as_ref()?.failure()
    }
}

impl Cdc {
    /// Verifies the role's connector, if it has one.
    /// Records a gap, or else the connector's progress.
    ///
    /// # Errors
    /// [`CdcError::Store`]. An unreachable Connect cluster is a finding.
    pub async fn status(&self, role: ConnectorRole) -> Result<Option<CdcStatus>, CdcError> {
        let Some(before) = self.store.connector(role).await? else {
            return Ok(None);
        };

        let live = self.live(&before).await;
        let known = live.as_ref().ok().and_then(Option::as_ref);
        let offset = |key| known?.offset.as_ref()?.offset.get(key)?.as_u64().map(Lsn);
        let connect_lsn = offset("lsn_commit");
        let slot_lsn = before.slot.and_then(|slot| slot.confirmed_lsn);

        if let (Some(start), None, false) = (before.start_lsn, before.gap, before.retiring) {
            let mut gap = database_gap(&before);
            if let (None, Some(slot), Some(_)) = (gap, slot_lsn, known) {
                let positions = Positions {
                    start,
                    slot,
                    connect: connect_lsn.max(offset("lsn")),
                    wal: self.store.current_lsn().await?,
                };
                gap = positions.gap();
            }

            match (gap, connect_lsn.zip(slot_lsn)) {
                (Some(cause), _) => self.store.report_gap(&before, cause).await?,
                (None, Some((connect, slot))) => {
                    self.store.checkpoint(&before, connect, slot).await?
                }
                (None, None) => {}
            }
        }

        let Some(connector) = self.store.connector(role).await? else {
            return Ok(None);
        };

        let mut drift = connector.drift.clone();
        drift.extend(known.iter().flat_map(|live| live.drift.clone()));
        let mut status = CdcStatus {
            task: live.map(|live| live.map(|live| live.status)),
            findings: Vec::new(),
            unconfirmed: connector.comparison.missing,
            slot_lsn,
            connect_lsn,
            connector,
        };
        status.findings = findings::of(&status, &drift, &self.settings);
        Ok(Some(status))
    }

    async fn live(&self, connector: &Connector) -> Result<Option<Live>, ConnectError> {
        let name = &connector.name;
        let (Some(config), Some(status)) =
            (self.connect.config(name).await?, self.connect.status(name).await?)
        else {
            return Ok(None);
        };

        let mut drift = Vec::from_iter(version_problem(&self.connect.versions().await?));
        let keys = config::differences(&connector.config, &config);
        if !keys.is_empty() {
            let keys = keys.join(", ");
            drift.push(format!(
                "properties were changed in Kafka Connect ({keys}); run `countersign cdc update`"
            ));
        }

        let offset = self.connect.offsets(name).await?.into_iter().find(|offset| {
            offset.partition.get("server").is_some_and(|server| server == name.as_str())
        });
        Ok(Some(Live { status, offset, drift }))
    }
}

fn database_gap(connector: &Connector) -> Option<GapCause> {
    match connector.slot {
        _ if connector.server_changed => Some(GapCause::Failover),
        None => Some(GapCause::SlotMissing),
        Some(slot) => slot.lost.then_some(GapCause::WalLost),
    }
}
