//! A validated profile. [`super::load()`] reads every key into one of these fields.

use super::Delivery;
use super::cdc::Cdc;
use super::formats::Records;
use super::login::{Login, LoginTable};
use super::nats::connection::NatsConnection;
use super::operators::Operators;
use super::operators::SignInSettings;
use super::postgres::Postgres;
use super::read::Setting;
use super::registry::RegistrySettings;
use super::secret::Secret;
use super::values::Values;
use super::webhook::WebhookSettings;
use application_core::relay::Polling;
use contracts::Mapping;
use domain_core::capacity::BacklogQuota;
use domain_core::identity::{ConsumerId, LogicalDestinationId, TenantMode};
use inbound_messaging_kafka::Start;
use outbound_messaging_kafka::Compression;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The settings of one deployment.
#[derive(Debug, Clone)]
pub struct Profile {
    /// The file that it was loaded from.
    pub file: PathBuf,
    /// Production or development.
    pub environment: Environment,
    /// `false` if `expected-state` is `DISABLED`.
    pub active: bool,
    /// The PostgreSQL URL.
    pub database: Secret,
    /// The directory of contract and schema files.
    pub contracts: PathBuf,
    /// Whether events carry a tenant ID.
    pub tenants: TenantMode,
    /// The directory of the status sockets.
    pub runtime_directory: PathBuf,
    /// The Kafka cluster.
    pub kafka: Kafka,
    /// The codec for events and dead letters.
    pub compression: Compression,
    /// Whether an invalid correlation or causation id is replaced instead of rejected.
    pub normalizes_request_ids: bool,
    pub postgres: Postgres,
    /// The connection to NATS, for JetStream destinations.
    pub(crate) nats: NatsConnection,
    /// The schema registry, if there is one.
    pub(crate) registry: Option<RegistrySettings>,
    pub(crate) cdc: Cdc,
    /// The destinations; none if the profile only reads other services' topics.
    pub destinations: Vec<Destination>,
    /// The webhook subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// The relay's batching, polling and lease.
    pub relay: Relay,
    /// The retention period of resolved events.
    pub keep: Duration,
    /// The limits above which health checks report a backlog.
    pub backlog: BacklogQuota,
    /// The PostgreSQL URL for operator actions, if it is not `database`.
    pub operators_database: Option<Secret>,
    /// The operator API and console, if they are enabled.
    pub operators: Option<Operators>,
    /// How operators sign in.
    pub(crate) sign_in: SignInSettings,
    /// The address of `/metrics`, `/readyz` and `/livez`, if they are enabled.
    pub metrics: Option<SocketAddr>,
    /// Every key with its value and line, for showing and comparing profiles.
    pub settings: Vec<Setting>,
}

/// The kind of deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Environment {
    /// Requires TLS, secret references and a qualified build.
    Production,
    /// A developer's machine, or a test.
    Development,
}

/// The Kafka cluster.
#[derive(Debug, Clone)]
pub struct Kafka {
    /// The bootstrap servers; empty if the broker is JetStream or PostgreSQL.
    pub brokers: Vec<String>,
    /// The relay's login, which is also the default of every subscription.
    pub login: Login,
    /// The limit for one broker request.
    pub timeout: Duration,
    pub session_timeout: Duration,
    /// The bytes of records that all subscriptions may keep in memory.
    pub consumer_memory: u64,
    /// The owner's attestation that the cluster must match, if there is one.
    pub evidence: Option<Evidence>,
}

/// The location of signed provisioning evidence.
#[derive(Debug, Clone)]
pub struct Evidence {
    /// The document. Its signature is in a file of the same name followed by `.sig`.
    pub file: PathBuf,
    /// The public keys that are trusted to sign it.
    pub keys: Vec<String>,
}

/// A destination and its topic.
#[derive(Debug, Clone)]
pub struct Destination {
    /// The name that contracts use.
    pub id: LogicalDestinationId,
    /// The Kafka topic, `STREAM/SUBJECT` for JetStream, or `@NAME` for a log in PostgreSQL.
    pub topic: String,
    /// The lowest acceptable `min.insync.replicas`.
    pub minimum_in_sync_replicas: u32,
    /// The maximum record size in bytes.
    pub record_bytes: u32,
    /// The lowest acceptable retention of the topic.
    pub minimum_retention: Option<Duration>,
    /// The lowest acceptable replication factor.
    pub minimum_replicas: Option<u64>,
    /// How its records are written.
    pub records: Records,
    /// Whether its topic may be compacted, and its contracts may have tombstones.
    pub allows_compaction: bool,
    /// Whether an append must have validated its payload.
    pub requires_validation: bool,
    /// Whether other outboxes publish to its topic under the same name.
    pub is_shared: bool,
    /// The consumer groups that must finish the old partitions before added ones are used.
    pub consumer_groups: Vec<String>,
    /// The topic's declared, unverified settings, by Kafka's names.
    pub declared: BTreeMap<String, String>,
}

/// A webhook that receives the events of one destination.
#[derive(Debug, Clone)]
pub struct Subscription {
    /// The name under which the inbox deduplicates its events.
    pub consumer: ConsumerId,
    /// The destination that it consumes, or `external` for another service's topic.
    pub destination: String,
    /// That destination's topic.
    pub topic: String,
    /// That destination's maximum record size in bytes.
    pub record_bytes: u32,
    /// The contracts to deliver; `*` stands for all.
    pub contracts: Vec<String>,
    /// Where its events go.
    pub delivery: Delivery,
    /// The topic for rejected events. Without one, they are held.
    pub dead_letter_topic: Option<String>,
    /// That topic's declared, unverified settings, by Kafka's names.
    pub dead_letter_declared: BTreeMap<String, String>,
    /// Whether it has a `topic` instead of a `destination`.
    pub is_external: bool,
    pub group_prefix: Option<String>,
    /// Where it begins if it has not read the topic before, if the profile says so.
    pub start: Option<Start>,
    /// Whether it has asked for the events of every outbox that shares its topic.
    pub wants_all_shards: bool,
    pub webhook: WebhookSettings,
    /// How it reads records that name no contract.
    pub mapping: Mapping,
    pub forwarded_headers: Vec<String>,
    /// Its own Kafka credentials, which replace the relay's.
    pub(super) login: Option<LoginTable>,
    /// The credentials for its dead letters, which replace its own.
    pub(super) dead_letter_login: Option<LoginTable>,
}

/// The relay's batching, polling and lease.
#[derive(Debug, Clone, Copy)]
pub struct Relay {
    /// The maximum number of events in a batch.
    pub batch_size: u32,
    /// The poll interval.
    pub poll_interval: Duration,
    /// Adaptive, unless the profile sets a poll interval.
    pub polling: Polling,
    /// How long an unresponsive relay keeps its partitions.
    pub lease: Duration,
}

impl Profile {
    pub(crate) fn destination(&self, name: &str) -> Option<&Destination> {
        self.destinations.iter().find(|destination| destination.id.as_str() == name)
    }
}

impl Environment {
    /// The value of the `environment` key.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Production => "production",
            Self::Development => "development",
        }
    }

    pub(super) fn of(values: Values<'_>) -> Self {
        if values.is_production() { Self::Production } else { Self::Development }
    }
}

impl Evidence {
    /// Reads the document and its signature.
    ///
    /// # Errors
    /// The name of the file that cannot be read, and the cause.
    pub fn read(&self) -> Result<[Vec<u8>; 2], String> {
        let read = |file: &Path| {
            library_input::EVIDENCE
                .read(file)
                .map_err(|error| format!("{}: {error}", file.display()))
        };
        let mut signature = self.file.clone().into_os_string();
        signature.push(".sig");
        Ok([read(&self.file)?, read(Path::new(&signature))?])
    }
}
