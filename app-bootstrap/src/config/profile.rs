//! A validated profile.
//!
//! These structs are released and cannot gain fields.
//! Newer keys are read with `Profile::get` and `Profile::find`.

use super::operators::Operators;
use super::read::Setting;
use super::schema::{TypedKey, ValueType};
use super::secret::Secret;
use super::values::Values;
use domain_core::capacity::BacklogQuota;
use domain_core::identity::{ConsumerId, LogicalDestinationId, TenantMode};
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
    /// The address of `/metrics`, `/readyz` and `/livez`, if they are enabled.
    pub metrics: Option<SocketAddr>,
    /// Every key, with its value and line.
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
    /// Set only for SCRAM-SHA-512 with `kafka.ca`; [`Profile::relay_login`] describes every login.
    pub protection: Option<Protection>,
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

/// TLS with a SCRAM login.
#[derive(Debug, Clone)]
pub struct Protection {
    /// The SCRAM username.
    pub username: Secret,
    /// The SCRAM password.
    pub password: Secret,
    /// The CA certificates that verify the brokers.
    pub ca: Secret,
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
    /// The webhook URL.
    pub url: String,
    /// The secret that signs requests.
    pub secret: Secret,
    /// The topic for rejected events. Without one, they are held.
    pub dead_letter_topic: Option<String>,
}

/// The relay's batching, polling and lease.
#[derive(Debug, Clone, Copy)]
pub struct Relay {
    /// The maximum number of events in a batch.
    pub window_records: u32,
    /// The poll interval.
    pub look_every: Duration,
    /// How long an unresponsive relay keeps its partitions.
    pub lease: Duration,
}

impl Profile {
    /// The value of a key that is required or has a default.
    pub(crate) fn get<T: ValueType>(&self, key: TypedKey<'_, T, true>) -> T::Ref<'_> {
        Values(&self.settings).get(key)
    }

    /// The value of an optional key, if it is set.
    pub(crate) fn find<T: ValueType>(&self, key: TypedKey<'_, T, false>) -> Option<T::Ref<'_>> {
        Values(&self.settings).find(key)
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
