//! Checks a Debezium connector in PostgreSQL and Kafka Connect for skipped events (a gap) and
//! changed settings (drift), and records the result.
//!
//! Invariant: the database checks run even while Kafka Connect is unreachable.

use super::setup::version_problem;
use super::{Cdc, CdcError, CdcStatus, config, findings};
use crate::debezium::ports::cdc::Connector;
use crate::debezium::ports::connect::{ConnectError, ConnectorStatus};
use domain_core::cdc::{ConnectorRole, GapCause, Lsn, Positions};

/// An existing connector's state in Kafka Connect.
struct InConnect {
    status: ConnectorStatus,
    /// The end of the last transaction in its committed offset.
    commit_lsn: Option<Lsn>,
    /// The last change in its committed offset, which can be inside a later transaction.
    change_lsn: Option<Lsn>,
    drift: Vec<String>,
}

impl Cdc {
    /// Checks the role's connector, records a gap or else its progress, and returns its state.
    /// Returns `None` if the role has no connector. An unreachable Connect cluster is a finding.
    pub async fn verify(&self, role: ConnectorRole) -> Result<Option<CdcStatus>, CdcError> {
        let Some(before) = self.store.connector(role).await? else {
            return Ok(None);
        };
        let answer = self.ask_connect(&before).await;
        let in_connect = answer.as_ref().ok().and_then(Option::as_ref);

        self.record_gap_or_progress(&before, in_connect).await?;

        // Read the connector again, with what has just been recorded.
        let Some(connector) = self.store.connector(role).await? else {
            return Ok(None);
        };
        let mut drift = connector.drift.clone();
        drift.extend(in_connect.iter().flat_map(|state| state.drift.clone()));

        let mut status = CdcStatus {
            slot_lsn: slot_lsn(&before),
            connect_lsn: in_connect.and_then(|state| state.commit_lsn),
            task: answer.map(|state| state.map(|state| state.status)),
            findings: Vec::new(),
            unconfirmed: connector.comparison.missing,
            connector,
        };
        status.findings = findings::of(&status, &drift, &self.settings);
        Ok(Some(status))
    }

    /// Returns `None` if Kafka Connect does not know the connector.
    async fn ask_connect(&self, connector: &Connector) -> Result<Option<InConnect>, ConnectError> {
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

        let committed = self.connect.offsets(name).await?.into_iter().find(|offset| {
            offset.partition.get("server").is_some_and(|server| server == name.as_str())
        });
        let lsn = |key| committed.as_ref()?.offset.get(key)?.as_u64().map(Lsn);
        Ok(Some(InConnect { status, commit_lsn: lsn("lsn_commit"), change_lsn: lsn("lsn"), drift }))
    }

    /// Records nothing for a connector that has not started, has a gap already, or is being removed.
    async fn record_gap_or_progress(
        &self,
        connector: &Connector,
        in_connect: Option<&InConnect>,
    ) -> Result<(), CdcError> {
        let Some(start) = connector.start_lsn else {
            return Ok(());
        };
        if connector.gap.is_some() || connector.retiring {
            return Ok(());
        }

        if let Some(cause) = gap_in_database(connector) {
            return Ok(self.store.report_gap(connector, cause).await?);
        }

        // The other gaps show only in a comparison of the slot with Connect's offset.
        let (Some(slot), Some(in_connect)) = (slot_lsn(connector), in_connect) else {
            return Ok(());
        };
        let connect = in_connect.commit_lsn.max(in_connect.change_lsn);
        let wal = self.store.current_lsn().await?;
        if let Some(cause) = (Positions { start, slot, connect, wal }).gap() {
            return Ok(self.store.report_gap(connector, cause).await?);
        }

        if let Some(committed) = in_connect.commit_lsn {
            self.store.checkpoint(connector, committed, slot).await?;
        }
        Ok(())
    }
}

/// The position up to which the connector has confirmed its replication slot.
fn slot_lsn(connector: &Connector) -> Option<Lsn> {
    connector.slot?.confirmed_lsn
}

fn gap_in_database(connector: &Connector) -> Option<GapCause> {
    if connector.server_changed {
        return Some(GapCause::Failover);
    }
    match connector.slot {
        None => Some(GapCause::SlotMissing),
        Some(slot) => slot.lost.then_some(GapCause::WalLost),
    }
}
