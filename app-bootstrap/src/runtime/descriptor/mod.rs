//! The description of a running process that `countersign describe` prints.
//!
//! It includes the process's *cards*, each of which describes a capability and how far it is
//! qualified for production, and its *tuple*: the combination of cards that is tested together.
//!
//! Invariant: no address, credential or payload is in it; topics and destinations are.

mod catalog;

use crate::config::{Environment, Profile};
use crate::release::cards::{Card, Maturity, QUALIFICATION, Tuple};
use crate::release::evidence::Status;
use crate::runtime::BrokerStatus;
use crate::runtime::certificates::Certificates;
use crate::runtime::intervals::IntervalTimer;
use application_core::clock::Timer as _;
use application_core::health::{HealthMonitor, Report};
use application_core::jobs::JobObserver;
use catalog::Catalog;
use domain_core::hashing::Sha256Digest;
use outbound_persistence_postgres::PostgresStore;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the catalog is read.
/// Requests get the last copy, so `describe` works during a database outage.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// The build, profile and catalog of a process. Clones share the values that change.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    /// Always `ACTIVE`, because a process that is configured as `DISABLED` serves no descriptor.
    expected_state: &'static str,
    /// The release.
    version: &'static str,
    /// The process, as leases and audits name it.
    worker: String,
    profile: String,
    environment: &'static str,
    /// False for a production profile in a test build, which skips the check of its cards.
    #[serde(skip)]
    qualified: bool,
    tuple_id: String,
    cards: Vec<CardLine>,
    /// Whether this process serves the operator API. Its card is listed either way.
    operator_endpoint: bool,
    /// What the cards state that they do not guarantee.
    explicit_non_guarantees: BTreeSet<String>,
    /// Equal for processes with the same settings.
    /// It covers the references to secrets, not their values.
    settings_digest: String,
    /// The topic of each destination.
    destinations: BTreeMap<String, String>,
    /// `R2` for a release build whose selected cards are all allowed in production, otherwise `R1`.
    readiness_level: &'static str,
    /// Whether the build has the versions that CI tested, and whether it is a release.
    #[serde(flatten)]
    evidence: Status,
    runbook_ids: BTreeSet<String>,
    #[serde(skip)]
    live: watch::Sender<Live>,
}

/// Values that change while the process runs.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Live {
    #[serde(flatten)]
    catalog: Catalog,
    /// 0 while there is no producer.
    producer_generation: u64,
    client_certificates: Certificates,
    /// The settings that the profile declares, by topic.
    unverified_topic_settings: BTreeMap<String, BTreeMap<String, String>>,
    seconds_since_success: SecondsSinceSuccess,
}

/// The seconds since the last metadata fetch, broker acknowledgement and progress of the Debezium
/// connector. Each is null until this process has seen one.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct SecondsSinceSuccess {
    metadata: Option<u64>,
    acknowledgement: Option<u64>,
    connector_progress: Option<u64>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct CardLine {
    card_id: String,
    provider_id: Option<serde_json::Value>,
    provider_version: Option<serde_json::Value>,
    maturity: Maturity,
    evidence_fingerprint: String,
}

/// A snapshot of the descriptor and of the health report.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Described<'d> {
    runtime_state: &'static str,
    #[serde(flatten)]
    descriptor: &'d Descriptor,
    #[serde(flatten)]
    live: Live,
    #[serde(flatten)]
    report: Report,
}

impl Descriptor {
    /// Describes a process that serves a profile.
    pub(crate) fn new(profile: &Profile, tuple: &Tuple, worker: &str) -> Self {
        let line = |card: &Card| CardLine {
            card_id: card.card_id.clone(),
            provider_id: card.more.get("providerId").cloned(),
            provider_version: card.more.get("providerVersion").cloned(),
            maturity: card.maturity,
            evidence_fingerprint: card.evidence_fingerprint.clone(),
        };

        let non_guarantees =
            tuple.cards.iter().flat_map(|card| card.explicit_non_guarantees.iter().cloned());
        let production = profile.environment == Environment::Production;
        let settings = profile.settings.iter().fold(String::new(), |mut all, setting| {
            if let Some(value) = &setting.value {
                let _ = writeln!(all, "{}={value}", setting.name);
            }
            all
        });

        let evidence = Status::of_this_build();
        let eligible = tuple.cards.iter().all(|card| card.maturity == Maturity::ReleaseEligible);
        let runbooks = tuple.cards.iter().flat_map(Card::runbook_ids);

        Self {
            expected_state: "ACTIVE",
            version: env!("CARGO_PKG_VERSION"),
            worker: worker.to_owned(),
            profile: profile.file.display().to_string(),
            environment: profile.environment.as_str(),
            qualified: !(production && QUALIFICATION),
            tuple_id: tuple.tuple_id.clone(),
            cards: tuple.cards.iter().map(line).collect(),
            operator_endpoint: profile.operators.is_some(),
            explicit_non_guarantees: non_guarantees.collect(),
            settings_digest: Sha256Digest::of(settings.as_bytes()).to_hex(),
            destinations: profile
                .destinations
                .iter()
                .map(|destination| (destination.id.to_string(), destination.topic.clone()))
                .collect(),
            readiness_level: if evidence.stamped && eligible { "R2" } else { "R1" },
            evidence,
            runbook_ids: runbooks.map(str::to_owned).collect(),
            live: watch::Sender::new(Live {
                unverified_topic_settings: profile.declared_settings(),
                ..Live::default()
            }),
        }
    }

    /// Keeps the catalog current until the future is dropped.
    pub(crate) async fn refresh(
        self,
        store: Arc<PostgresStore>,
        health: Arc<HealthMonitor>,
        observer: Arc<dyn JobObserver>,
    ) {
        let job = health.job("reading the catalog", Some(observer.as_ref()));
        loop {
            if let Some(catalog) = job.check(Catalog::read(&store, &job).await) {
                self.live.send_modify(|live| live.catalog = catalog);
            }
            IntervalTimer.sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Takes the current state of the producer and the connector.
    pub(crate) fn observe(&self, broker: BrokerStatus, health: &HealthMonitor) {
        let seconds_since_success = SecondsSinceSuccess {
            metadata: broker.metadata_read_at.map(|time| time.elapsed().as_secs()),
            acknowledgement: health.since_acknowledgement().map(|age| age.as_secs()),
            connector_progress: health.since_connector_progress().map(|age| age.as_secs()),
        };

        self.live.send_modify(|live| {
            live.seconds_since_success = seconds_since_success;
            live.producer_generation = broker.usage.map_or(0, |usage| usage.generation);
            live.unverified_topic_settings = broker.declared_settings;
        });
    }

    pub(super) fn set_certificates(&self, certificates: Certificates) {
        self.live.send_modify(|live| live.client_certificates = certificates);
    }

    /// A digest that is equal for processes with the same settings.
    pub(crate) fn settings_digest(&self) -> &str {
        &self.settings_digest
    }

    /// Adds the current health.
    pub(crate) fn with(&self, report: Report) -> Described<'_> {
        let runtime_state = match (&report, self.qualified) {
            (Report { started: false, .. }, _) => "STARTING",
            (Report { ready: false, .. }, _) => "ACTIVE_NOT_READY",
            (_, true) => "ACTIVE_READY",
            (_, false) => "QUALIFICATION_ONLY",
        };
        Described { runtime_state, descriptor: self, live: self.live.borrow().clone(), report }
    }
}
