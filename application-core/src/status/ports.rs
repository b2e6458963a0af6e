//! The store's port for the status of the whole deployment.

use crate::health::jobs::Depth;
use crate::health::{About, Finding, SubscriptionHealth};
use crate::store::StoreError;
use domain_core::identity::{ClaimToken, LogicalDestinationId, TenantScope};
use domain_core::instant::DatabaseInstant;
use domain_core::severity::code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Each method MAY fail with any [`StoreError`].
#[async_trait::async_trait]
pub trait StatusStore: Send + Sync {
    /// Saves a process's findings. Unless one of them stops the relay, calls with unchanged
    /// findings MUST write at most once a minute.
    async fn report(
        &self,
        process: &Process,
        findings: &[ReportedFinding],
    ) -> Result<(), StoreError>;

    /// Reads the deployment. The cost MUST NOT grow with the number of events.
    async fn deployment(&self) -> Result<Deployment, StoreError>;

    /// The unresolved and missing events of some destinations and tenants, where `None` matches
    /// all. It MAY examine only the oldest events of those destinations.
    async fn own_events(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Vec<OwnEvents>, StoreError>;

    /// The failures and the pause of each subscription, by name.
    async fn subscription_health(&self) -> Result<Vec<SubscriptionHealth>, StoreError>;

    /// The finding for harmful changes to the store's tables, with the store's time. It MUST NOT
    /// depend on the rows that those changes can hide.
    async fn changed_schema(&self) -> Result<Option<(Finding, DatabaseInstant)>, StoreError>;
}

/// The events that some tenants have in one destination.
#[derive(Debug, Clone)]
pub struct OwnEvents {
    /// The destination.
    pub destination: LogicalDestinationId,
    /// Events that are neither delivered nor resolved by an operator.
    pub unresolved: u64,
    /// When the oldest of them was appended.
    pub oldest: Option<DatabaseInstant>,
    /// Those that only wait to be sent.
    pub pending: u64,
    /// The age of the oldest pending event; zero if there is none.
    pub pending_for: Duration,
    /// Events that reconciliation has not found in the topic.
    pub missing: u64,
}

/// A process that runs a relay.
#[derive(Debug, Clone)]
pub struct Process {
    /// The token of its relay's lease.
    pub token: ClaimToken,
    /// Its name, as in the lease.
    pub name: String,
    /// Its release.
    pub version: &'static str,
}

/// A [`Finding`] that can be stored. Its code may be one of another release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedFinding {
    /// The code.
    pub code: String,
    /// The affected component, as [`About`] displays it.
    pub about: String,
    /// The component, if it is a destination.
    pub destination: Option<String>,
    /// The component, if it is a subscription.
    pub subscription: Option<String>,
    /// The problem and its remedy.
    pub text: String,
    /// Whether it makes the reporting relay unready.
    pub stops_relay: bool,
    /// Its age, or 0 if that is unknown. It is stored separately, because it changes every second.
    #[serde(skip_serializing)]
    pub seconds: u64,
}

impl ReportedFinding {
    /// A finding with this code, component, text and age.
    pub fn new(code: &str, about: &About, text: String, seconds: u64) -> Self {
        let (destination, subscription) = match about {
            About::Whole(_) => (None, None),
            About::Destination(name) => (Some(name.to_string()), None),
            About::Subscription(name) => (None, Some(name.clone())),
        };

        Self {
            code: code.to_owned(),
            about: about.to_string(),
            destination,
            subscription,
            text,
            stops_relay: false,
            seconds,
        }
    }

    pub(crate) fn is_about(&self, about: &About) -> bool {
        self.about == about.to_string()
    }

    /// Whether both have the same code and component.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.code, &self.about) == (&other.code, &other.about)
    }
}

impl From<Finding> for ReportedFinding {
    fn from(finding: Finding) -> Self {
        Self::new(finding.code, &finding.about, finding.text, 0)
    }
}

/// The facts about a deployment that only [`StatusStore`] provides.
#[derive(Debug, Clone, Default)]
pub struct Deployment {
    /// Its relays, destinations and contracts.
    pub inventory: Inventory,
    /// The backlog of each destination.
    pub depth: Depth,
    /// The adopted tables.
    pub adopted_tables: Vec<AdoptedTable>,
    /// The problems of those tables and of the schema.
    pub findings: Vec<Finding>,
}

/// Each list is ordered by name.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Inventory {
    /// The live relays.
    pub relays: Vec<LiveRelay>,
    /// By relay, the seconds since it last reported its findings, overstated by up to a minute.
    #[serde(default)]
    pub report_ages: BTreeMap<String, u64>,
    /// The published destinations.
    pub destinations: Vec<PublishedDestination>,
    /// The published contract versions.
    pub contracts: Vec<PublishedContract>,
    /// One for each subscription that has records in backoff.
    #[serde(default)]
    pub retries: Vec<OldestRetry>,
    /// Why scheduled events are stalled.
    pub schedule_stall: Option<String>,
}

/// A relay that holds a lease, or is blocked without one.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct LiveRelay {
    /// `HOST:PID`.
    pub name: String,
    /// Its release; `None` if it does not report its findings.
    pub version: Option<String>,
    /// Whether it holds a lease.
    pub leased: bool,
    /// Whether a finding stops it.
    pub blocked: bool,
    /// The Kafka cluster that it is connected to.
    pub cluster_id: Option<String>,
    /// The destinations that it serves.
    pub destinations: Vec<String>,
    /// The number of lanes (queues of pending events, one per partition) that it owns.
    pub lanes: u64,
    /// Its findings.
    pub findings: Vec<ReportedFinding>,
}

impl LiveRelay {
    /// Whether it is still making the checks that precede its first lease.
    pub fn is_starting(&self) -> bool {
        self.findings.iter().any(|finding| finding.code == code::RELAY_STARTING)
    }
}

/// A destination and its topic.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct PublishedDestination {
    /// Its name.
    pub name: String,
    /// Its topic.
    pub topic: String,
    /// The topic's partition count.
    pub partitions: u32,
    /// The time since a relay saw the topic; `None` if none ever did.
    pub seconds_since_seen: Option<u64>,
    /// Whether the topic or the database server was replaced, or the topic's settings were
    /// corrected, and reconciliation has not started a verification yet.
    pub replaced: bool,
}

/// The age of a subscription's oldest record in backoff.
#[derive(Debug, Clone, Deserialize)]
pub struct OldestRetry {
    /// The subscription's name.
    pub subscription: String,
    /// Its topic.
    pub topic: String,
    /// The time since the record was stored.
    pub seconds: u64,
}

/// One version of a contract.
#[derive(Debug, Clone, Deserialize)]
pub struct PublishedContract {
    /// Its name.
    pub name: String,
    /// The payload version.
    pub version: u32,
    /// Its destination.
    pub destination: String,
    /// The type of its aggregates.
    pub aggregate_type: String,
    /// Whether a failed event blocks later events of its aggregate.
    pub ordered: bool,
    /// Its sensitivity level.
    pub sensitivity: String,
    /// Whether appends are rejected.
    #[serde(default)]
    pub retired: bool,
}

/// An adopted table and its queue.
#[derive(Debug, Clone)]
pub struct AdoptedTable {
    /// Its name.
    pub table: String,
    /// `HOLDING`, `ACTIVE` or `RETURNING`.
    pub state: String,
    /// Queued rows that are released automatically.
    pub queued: u64,
    /// Rows that need an operator.
    pub quarantined: u64,
}
