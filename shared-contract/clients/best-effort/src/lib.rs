//! Publishes events that may be lost, such as page views: one bounded attempt, with no database.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use countersign_best_effort::{BestEffort, Configuration, Connection, Destination};
//!
//! #[derive(serde::Serialize, countersign::Event)]
//! #[event("site.page.viewed")]
//! struct PageViewed {
//!     path: String,
//! }
//!
//! let mut configuration = Configuration::new(Connection::plaintext(&["localhost:9092"]), "messaging/contracts");
//! configuration.destinations.push(Destination::new("site-events", "site.events"));
//! let publisher = BestEffort::start(configuration).await?;
//!
//! let outcome = publisher.publish("visitor-1", &PageViewed { path: "/".into() }).await?;
//! println!("{}", outcome.name());
//! # Ok(())
//! # }
//! ```
//!
//! An event is not stored, not sent again and not part of any transaction. If anything depends on
//! its delivery, append it to the outbox instead.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod configuration;
mod metadata;
pub mod types;

use application_core::relay::best_effort::{BestEffortBroker as _, record};
use configuration::{Route, Routes};
use domain_core::envelope::Envelope;
use domain_core::identity::AggregateId;
use outbound_messaging_kafka::Kafka;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::fmt::Display;
use std::sync::Arc;
use time::OffsetDateTime;
use time::macros::format_description;

pub use application_core::relay::best_effort::Outcome;
pub use application_core::wire::{Format, KeySource};
pub use configuration::{Configuration, Destination};
pub use domain_core::failure::Failure;
pub use domain_core::identity::TenantMode;
pub use domain_core::lane::Partitioner;
pub use metadata::Metadata;
pub use outbound_messaging_kafka::{
    Authorities, ClientCertificate, ClientCredentials, Compression, ConfigurationError, Connection,
    Credentials, MskIam, Sasl, Security, Tls,
};

/// A mistake in the call or the configuration. Nothing was sent.
/// Broker faults are an [`Outcome`] instead.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The publisher is [`BestEffort::disabled`].
    #[error("best-effort publishing is disabled; enable it, or do not call `publish`")]
    Disabled,
    /// The contract cannot be published by this publisher.
    #[error("cannot publish {contract} best-effort: {reason}")]
    Contract {
        /// The contract's id.
        contract: &'static str,
        /// The cause and the remedy.
        reason: String,
    },
    /// The payload or a metadata field is invalid. The text names fields and limits, never values.
    #[error("the event was rejected: {0}")]
    Invalid(String),
}

/// A best-effort publisher. Clones share one Kafka client.
#[derive(Clone)]
pub struct BestEffort(Option<Arc<Enabled>>);

/// The state of a publisher that is not disabled.
struct Enabled {
    kafka: Kafka,
    /// The topic settings of each contract, which is a versioned event type with a JSON Schema.
    routes: Routes,
    /// The attempts by destination and outcome.
    outcomes: Family<[(&'static str, String); 2], Counter>,
    registry: Registry,
}

impl BestEffort {
    /// Reads the contracts and connects. An unreachable cluster is not an error, so that the
    /// service still starts; see [`Self::check`]. Requires a tokio runtime.
    ///
    /// # Errors
    /// Every problem in the configuration or the contracts.
    pub async fn start(configuration: Configuration) -> Result<Self, ConfigurationError> {
        let routes = configuration.routes()?;
        let outcomes = Family::<_, Counter>::default();
        for destination in &configuration.destinations {
            // Create every series now, so that it is exported as 0 before its first attempt.
            for outcome in Outcome::NAMES {
                drop(outcomes.get_or_create(&labels(&destination.name, outcome)));
            }
        }

        let mut registry = Registry::default();
        let help = "Best-effort publish attempts by outcome";
        registry.register("countersign_best_effort_publishes", help, outcomes.clone());

        let kafka = configuration.connect()?;
        if let Err(failure) = kafka.probe().await {
            tracing::warn!(
                code = failure.code(),
                reason = failure.reason,
                "best-effort publishing is degraded"
            );
        }
        Ok(Self(Some(Arc::new(Enabled { kafka, routes, outcomes, registry }))))
    }

    /// A publisher for deployments that turn the feature off.
    /// Every call fails with [`Error::Disabled`].
    pub fn disabled() -> Self {
        Self(None)
    }

    /// Validates an event and sends it once. Returns within three times the connection's timeout.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn publish<E: countersign::Event>(
        &self,
        aggregate_id: impl Display,
        event: &E,
    ) -> Result<Outcome, Error> {
        self.publish_with(aggregate_id, event, &Metadata::default()).await
    }

    /// Like [`Self::publish`], with a tenant, a trace context or other metadata.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn publish_with<E: countersign::Event>(
        &self,
        aggregate_id: impl Display,
        event: &E,
        metadata: &Metadata,
    ) -> Result<Outcome, Error> {
        let enabled = self.0.as_ref().ok_or(Error::Disabled)?;
        let contract = E::contract();
        let version = contract.version().unsigned_abs();
        let route = enabled.route(contract)?;

        // Validate the payload, and then the metadata.
        let (payload, schema_sha256) = contract.payload(event).map_err(invalid)?;
        if Some(schema_sha256) != route.schema_identity.as_deref() {
            return Err(unusable(
                contract,
                "its schema differs from the one in the contracts folder; deploy the folder with the program",
            ));
        }

        let aggregate_id = AggregateId::parse(aggregate_id.to_string()).map_err(invalid)?;
        let normalized = route.normalize_request_ids.then(|| metadata.normalized());
        let metadata = normalized.as_ref().unwrap_or(metadata);
        metadata.check(route.tenants).map_err(invalid)?;

        // Build the record as the outbox would: the envelope is the JSON document with the metadata
        // and the payload. Best-effort events are unordered, so their sequence and index are 0.
        let event_id =
            metadata.event_id.clone().unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
        let occurred_at = now_in_envelope_format()?;
        let destination = &route.contract.destination;
        let envelope = Envelope {
            event_id: &event_id,
            contract_id: contract.id(),
            payload_version: version,
            destination: destination.as_str(),
            aggregate_type: route.contract.aggregate.as_str(),
            aggregate_id: aggregate_id.as_str().into(),
            sequence: 0,
            index: 0,
            occurred_at: &occurred_at,
            correlation_id: metadata.correlation_id.as_deref().unwrap_or(&event_id),
            causation_id: metadata.causation_id.as_deref(),
            tenant_id: metadata.tenant_id.as_deref(),
            payload: &payload,
        };

        let (traceparent, tracestate) = domain_core::trace::normalize(
            metadata.traceparent.as_deref(),
            metadata.tracestate.as_deref(),
        );
        let traceparent = traceparent.as_deref();
        let tracestate = tracestate.as_deref();
        let record = record(&envelope, &route.format, traceparent, tracestate).map_err(invalid)?;

        // If the caller drops this future during the send, the attempt counts as indeterminate.
        let mut attempt =
            Attempt { enabled, destination: destination.as_str(), outcome: "INDETERMINATE" };
        let outcome = Outcome::from(enabled.kafka.send_once(destination, &record).await);
        attempt.outcome = outcome.name();

        if let Some(failure) = outcome.failure() {
            tracing::warn!(
                outcome = outcome.name(),
                code = failure.code(),
                reason = failure.reason,
                contract = contract.id(),
                event_id,
                "a best-effort event was not acknowledged and will not be sent again"
            );
        }
        Ok(outcome)
    }

    /// Probes the brokers and topics.
    /// Report a failure as degraded; do not fail the service's readiness for it.
    ///
    /// # Errors
    /// The first problem found. A disabled publisher has none.
    pub async fn check(&self) -> Result<(), Failure> {
        match &self.0 {
            Some(enabled) => enabled.kafka.probe().await,
            None => Ok(()),
        }
    }

    /// The counter `countersign_best_effort_publishes_total`, in the OpenMetrics text format
    /// without the closing `# EOF`, to be added to the service's own metrics.
    pub fn metrics(&self) -> String {
        let mut text = String::new();
        if let Some(enabled) = &self.0 {
            // Writing to a string cannot fail.
            let _ =
                prometheus_client::encoding::text::encode_registry(&mut text, &enabled.registry);
        }
        text
    }
}

impl Enabled {
    /// How the contract's events are sent, or why they cannot be.
    fn route(&self, contract: &countersign::Contract) -> Result<&Route, Error> {
        let key = (contract.id().to_owned(), contract.version().unsigned_abs());
        match self.routes.get(&key) {
            Some(Ok(route)) => Ok(route),
            Some(Err(reason)) => Err(unusable(contract, reason)),
            None => Err(unusable(
                contract,
                "this version is not in the contracts folder; deploy the folder with the program",
            )),
        }
    }
}

/// Counts an attempt when it ends, also if the caller stops waiting for it.
struct Attempt<'a> {
    enabled: &'a Enabled,
    destination: &'a str,
    outcome: &'static str,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.enabled.outcomes.get_or_create(&labels(self.destination, self.outcome)).inc();
    }
}

fn labels(destination: &str, outcome: &str) -> [(&'static str, String); 2] {
    [("destination", destination.to_owned()), ("outcome", outcome.to_owned())]
}

/// The current time in UTC, to the millisecond.
fn now_in_envelope_format() -> Result<String, Error> {
    let format =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    OffsetDateTime::now_utc().format(format).map_err(invalid)
}

fn unusable(contract: &countersign::Contract, reason: &str) -> Error {
    Error::Contract { contract: contract.id(), reason: reason.to_owned() }
}

fn invalid(reason: impl Display) -> Error {
    Error::Invalid(reason.to_string())
}
