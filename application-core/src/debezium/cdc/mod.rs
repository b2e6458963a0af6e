//! Runs the outbox on Debezium: creates, verifies, monitors and removes managed connectors. A gap
//! means that a connector may have skipped events. A shadow is a trial connector that publishes to
//! a topic of its own. An event is unconfirmed until it is found in its topic.
//!
//! Invariant: nothing here changes the publication authority, recreates a slot or moves an offset.
//! A suspected gap is stored, and only an audited backfill resolves it. Every operation is
//! idempotent.

mod config;
mod findings;
mod monitor;
mod setup;
mod status;
mod verify;

pub use config::{EXTRA_PROPERTIES, is_extra_property};
pub use monitor::{CdcMonitor, watch_unconfigured};
pub use setup::Blueprint;
pub use status::CdcStatus;

use crate::audit::ActionContext;
use crate::debezium::ports::cdc::{CdcStore, Connector, Policy};
use crate::debezium::ports::connect::{ConnectError, ConnectorConfig, KafkaConnect};
use crate::history::ports::topic_reader::{TopicReadError, TopicReader};
use crate::history::reconcile::CompareFrom;
use crate::history::reconcile::{Comparison, Reconcile, ReconcileError, Resent};
use crate::store::StoreError;
use domain_core::cdc::{ConnectorRole, GapCause, Lsn};
use std::sync::Arc;
use std::time::Duration;

/// The CDC use cases of one outbox.
#[derive(Clone)]
pub struct Cdc {
    /// The outbox's database.
    pub store: Arc<dyn CdcStore>,
    /// The Connect cluster.
    pub connect: Arc<dyn KafkaConnect>,
    /// Reads the connectors' topics.
    pub topics: Arc<dyn TopicReader>,
    /// The deployment's choices.
    pub settings: Settings,
}

/// A deployment's CDC settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The start of connector, slot and publication names.
    pub prefix: String,
    /// The deployment's [`EXTRA_PROPERTIES`], or why they cannot be read.
    /// Monitoring does not need them.
    pub source: Result<ConnectorConfig, String>,
    /// The topic for Debezium's heartbeats.
    pub heartbeat_topic: String,
    /// The topic of the shadow connector.
    pub shadow_topic: String,
    /// The size of the largest record.
    pub record_bytes: u32,
    /// What the production connector may publish.
    pub policy: Policy,
    /// Whether other systems may have logical slots in the database.
    pub allow_other_slots: bool,
    /// Whether TLS and a WAL limit are required.
    pub production: bool,
    /// The age of an unconfirmed event or of the committed offset above which CDC is not ready.
    pub maximum_lag: Duration,
    /// The retained WAL, in bytes, above which CDC is not ready.
    pub maximum_retained_wal: u64,
}

/// The result of a backfill.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backfill {
    /// The comparison afterwards.
    pub comparison: Comparison,
    /// Events queued for the relay.
    pub resent: u64,
    /// Missing events that had been deleted from the outbox.
    pub lost: u64,
}

/// Why a CDC operation failed.
#[derive(Debug, thiserror::Error)]
pub enum CdcError {
    /// The database failed or refused.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Kafka Connect failed or refused.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A topic could not be read.
    #[error(transparent)]
    Topic(#[from] TopicReadError),
    /// The role has no connector.
    #[error("this outbox has no {0} connector")]
    NoConnector(ConnectorRole),
    /// Preconditions are not met; one line for each.
    #[error("{}", .0.join("\n"))]
    Blocked(Vec<String>),
}

impl CdcError {
    /// Whether repeating the operation may succeed without anyone intervening.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Store(StoreError::Unavailable(_) | StoreError::OutcomeUnknown(_))
                | Self::Connect(ConnectError::Unavailable(_))
                | Self::Topic(TopicReadError::Unavailable { .. })
        )
    }
}

impl From<ReconcileError> for CdcError {
    fn from(error: ReconcileError) -> Self {
        match error {
            ReconcileError::Store(error) => error.into(),
            ReconcileError::Topic(error) => error.into(),
        }
    }
}

impl Cdc {
    /// A WAL position that follows every transaction committed so far.
    pub async fn current_lsn(&self) -> Result<Lsn, CdcError> {
        Ok(self.store.current_lsn().await?)
    }

    /// Looks for the connector's unconfirmed events in its topics. Records a gap if the connector
    /// has passed one that is not there.
    pub async fn confirm(&self, role: ConnectorRole) -> Result<Comparison, CdcError> {
        let before = self.connector(role).await?;
        if before.unconfirmed.is_none() {
            return Ok(before.comparison);
        }

        let pending = self.store.pending(&before);
        let reconcile = Reconcile { reader: self.topics.as_ref(), expected: pending.as_ref() };
        // An overdue event is one that the connector has passed, and that is still unconfirmed.
        let still_overdue = |now: &Connector| {
            before.gap.is_none() && before.overdue.is_some() && now.overdue == before.overdue
        };
        reconcile.compare(CompareFrom::LastComparison).await?;

        let mut after = self.connector(role).await?;
        if still_overdue(&after) {
            // A record can reach the topic before its transaction is visible, as under synchronous
            // replication. An earlier pass then skipped it.
            reconcile.compare(CompareFrom::OldestMissing).await?;
            after = self.connector(role).await?;
            if still_overdue(&after) {
                self.store.report_gap(&after, GapCause::EventsMissing).await?;
            }
        }
        Ok(after.comparison)
    }

    /// Resends the production connector's events that are missing from its topics, and resolves its
    /// gap. The relay must be the publication authority, and the connector must not be streaming.
    /// Does nothing without a connector.
    pub async fn backfill(&self, context: &ActionContext) -> Result<Backfill, CdcError> {
        let connector = self.store.connector(ConnectorRole::Production).await?;
        let Some(connector) = connector.filter(|connector| connector.epoch.is_some()) else {
            return Ok(Backfill::default());
        };
        if connector.active {
            return Err(blocked(
                "the connector is the publication authority; cut over to polling first",
            ));
        }

        let pending = self.store.pending(&connector);
        let reconcile = Reconcile { reader: self.topics.as_ref(), expected: pending.as_ref() };
        let Resent { resent, lost, .. } = reconcile.repair(context).await?;

        // A retired connector is no longer listed once its gap is resolved.
        let after = self.store.connector(ConnectorRole::Production).await?;
        let matched = after.unwrap_or(connector).comparison.matched;
        Ok(Backfill { comparison: Comparison { matched, ..Comparison::default() }, resent, lost })
    }

    async fn connector(&self, role: ConnectorRole) -> Result<Connector, CdcError> {
        let connector = self.store.connector(role).await?;
        connector.ok_or(CdcError::NoConnector(role))
    }
}

fn blocked(reason: impl Into<String>) -> CdcError {
    CdcError::Blocked(vec![reason.into()])
}
