//! The state of a Debezium connector, as PostgreSQL and Kafka Connect report it. The connector
//! streams the outbox from a replication slot, and commits its progress to both.

use crate::debezium::ports::cdc::{Connector, Gap};
use crate::debezium::ports::connect::{ConnectError, ConnectorStatus};
use crate::health::Finding;
use domain_core::cdc::Lsn;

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

    /// The range of events that the connector may have skipped, until an operator has resolved it.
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
