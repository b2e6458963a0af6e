//! The settings of a best-effort publisher: which contracts it may send, and where. A contract is a
//! versioned event type, and names a logical destination, which these settings map to a topic.

use application_core::wire::{DestinationFormat, EventFormat, Format, KeySource};
use contracts::{Contract, Findings};
use domain_core::identity::{LogicalDestinationId, TenantMode};
use domain_core::lane::Partitioner;
use outbound_messaging_kafka::{
    self as kafka, Compression, ConfigurationError, Connection, Kafka, Options, TopicBinding,
};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The settings of a publisher.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Configuration {
    /// The brokers, the login and the request timeout.
    pub connection: Connection,
    /// The folder with the contracts and their lock file, which the event types were compiled
    /// against.
    pub contracts: PathBuf,
    /// The destinations that may be published to.
    pub destinations: Vec<Destination>,
    /// The compression codec.
    pub compression: Compression,
}

/// A destination and its topic.
/// If the outbox relay sends to it too, use the values from its profile, `countersign.toml`.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Destination {
    /// The name that contracts use.
    pub name: String,
    /// The topic, which must exist.
    pub topic: String,
    /// The wire format; the envelope by default.
    pub format: Format,
    /// The record key; the aggregate's hash by default.
    pub key: KeySource,
    /// Assigns keys to partitions; murmur2 by default.
    pub partitioner: Partitioner,
    /// Whether events name a tenant; optional by default.
    pub tenants: TenantMode,
    /// Whether an invalid correlation or causation id is normalized, as with the profile's
    /// `request-ids = "normalize"`. By default it is rejected.
    pub normalize_request_ids: bool,
    /// The largest record, which the topic's `max.message.bytes` must allow.
    pub record_bytes: u32,
    /// The lowest acceptable `min.insync.replicas` of the topic; 1 by default.
    pub minimum_in_sync_replicas: u32,
}

/// By contract id and version; an error says why the contract cannot be published.
pub(crate) type Routes = BTreeMap<(String, u32), Result<Route, String>>;

/// How the events of one contract version are sent.
pub(crate) struct Route {
    pub(crate) contract: Contract,
    /// The hash of the contract's schema, which the compiled event type's schema must match.
    pub(crate) schema_identity: Option<String>,
    pub(crate) format: EventFormat,
    pub(crate) tenants: TenantMode,
    pub(crate) normalize_request_ids: bool,
}

impl Destination {
    /// A destination with the default settings.
    pub fn new(name: &str, topic: &str) -> Self {
        Self {
            name: name.to_owned(),
            topic: topic.to_owned(),
            format: Format::default(),
            key: KeySource::default(),
            partitioner: Partitioner::default(),
            tenants: TenantMode::Optional,
            normalize_request_ids: false,
            record_bytes: TopicBinding::MESSAGE_BYTES,
            minimum_in_sync_replicas: 1,
        }
    }
}

impl Configuration {
    /// A configuration without destinations.
    pub fn new(connection: Connection, contracts: impl Into<PathBuf>) -> Self {
        Self {
            connection,
            contracts: contracts.into(),
            destinations: Vec::new(),
            compression: Compression::default(),
        }
    }

    /// Reads the contracts, and decides for each version how it is sent, or why it cannot be.
    pub(crate) fn routes(&self) -> Result<Routes, ConfigurationError> {
        let unreadable = |Findings(findings)| ConfigurationError(findings);
        let contracts = contracts::locked(&self.contracts).map_err(unreadable)?;

        let mut formats = contracts::formats(&self.contracts, &contracts).map_err(unreadable)?;
        let mut routes = BTreeMap::new();
        for contract in contracts {
            let key = (contract.id.to_string(), contract.version.value());
            let format = formats.remove(&key).unwrap_or_default();
            let destination = self
                .destinations
                .iter()
                .find(|destination| destination.name == contract.destination.as_str());

            let route = match destination {
                _ if contract.ordered || format.tombstone => Err("it is ordered or a tombstone, \
                     so a lost event would corrupt its consumers' state; \
                     append it to the outbox"
                    .to_owned()),
                None => Err(format!(
                    "best-effort publishing is disabled for its destination {}; \
                     add it to `destinations`",
                    contract.destination
                )),
                Some(destination) => Ok(Route {
                    format: EventFormat {
                        destination: DestinationFormat {
                            format: destination.format,
                            key: destination.key,
                        },
                        contract: format,
                    },
                    tenants: destination.tenants,
                    normalize_request_ids: destination.normalize_request_ids,
                    schema_identity: shared_contract::schema::identity(&contract.schema),
                    contract,
                }),
            };
            routes.insert(key, route);
        }
        Ok(routes)
    }

    /// Validates the destinations, and starts the Kafka client for their topics.
    pub(crate) fn connect(self) -> Result<Kafka, ConfigurationError> {
        let mut destinations = BTreeMap::new();
        let mut options = Options::default();
        for destination in self.destinations {
            let problem = |reason| {
                ConfigurationError(vec![format!("destination {}: {reason}", destination.name)])
            };
            let id = LogicalDestinationId::parse(destination.name.clone())
                .map_err(|error| problem(error.to_string()))?;
            options.partitioners.insert(destination.topic.clone(), destination.partitioner);

            if destination.format.schema_type().is_some() {
                return Err(problem(
                    "a schema registry format needs the outbox; append its events instead"
                        .to_owned(),
                ));
            }

            let binding = TopicBinding {
                topic: destination.topic,
                message_bytes: destination.record_bytes,
                in_sync_replicas: destination.minimum_in_sync_replicas,
            };
            if destinations.insert(id, binding).is_some() {
                return Err(problem("listed twice; remove one".to_owned()));
            }
        }

        let configuration = kafka::Configuration {
            connection: self.connection,
            destinations,
            buffer_bytes: kafka::Configuration::BUFFER_BYTES,
            // No provisioning evidence is checked against the cluster.
            evidence: None,
        };
        options.compression = self.compression;
        Kafka::start(configuration, options)
    }
}
