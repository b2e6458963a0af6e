//! Loads a profile's file and builds a [`Profile`] from its settings.

use super::cdc::Cdc;
use super::formats::Records;
use super::index::Index;
use super::login::Login;
use super::nats::connection::NatsConnection;
use super::operators::SignInSettings;
use super::postgres::Postgres;
use super::profile::{Destination, Environment, Evidence, Kafka, Profile, Relay};
use super::read::{self, Problem, Setting};
use super::registry::RegistrySettings;
use super::secret::Secret;
use super::value::Value;
use super::values::{Values, narrow};
use super::{broker, jetstream, keys, layout1, log, operators, subscriptions, validate};
use application_core::relay::Polling;
use domain_core::capacity::BacklogQuota;
use domain_core::hashing::Sha256Digest;
use domain_core::identity::{LogicalDestinationId, TenantMode};
use outbound_messaging_kafka::Compression;
use std::fmt;
use std::path::{Path, PathBuf};

/// The profile of a command without `--profile`.
pub(crate) const DEFAULT_FILE: &str = "countersign.toml";

/// A profile cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    /// The file cannot be read.
    #[error("cannot read the profile {}; create one with `countersign init` or pass its path with --profile", file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The file is not a valid profile.
    #[error(transparent)]
    Refused(Problems),
}

/// All errors in a profile.
#[derive(Debug, thiserror::Error)]
pub struct Problems {
    /// The file.
    pub file: PathBuf,
    /// Errors in single keys by line, followed by those that involve several keys.
    pub problems: Vec<Problem>,
}

impl fmt::Display for Problems {
    /// One `FILE:LINE: KEY: MESSAGE` per line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.problems.iter().enumerate() {
            let between = if index == 0 { "" } else { "\n" };
            write!(f, "{between}{}:", self.file.display())?;
            if let Some(line) = problem.line {
                write!(f, "{line}:")?;
            }
            write!(f, " {problem}")?;
        }
        Ok(())
    }
}

/// Reads and validates a profile.
pub fn load(file: &Path) -> Result<Profile, ProfileError> {
    parse_file(&read_file(file)?, file, Needs::Everything)
}

/// Reads a profile for a command that uses only the database, so brokers and destinations may be
/// missing. With the `url` of `--database`, so may `database` and the default file.
pub(crate) fn load_for_database(
    file: &Path,
    url: Option<&Secret>,
) -> Result<Profile, ProfileError> {
    let is_optional = url.is_some() && file == Path::new(DEFAULT_FILE);
    let text = match file.try_exists() {
        Ok(false) if is_optional => "environment = 'development'".to_owned(),
        _ => read_file(file)?,
    };
    parse_file(&text, file, Needs::Database(url))
}

/// The settings that a command cannot do without.
#[derive(Clone, Copy)]
enum Needs<'a> {
    Everything,
    /// Only the database, with the URL of `--database` if there is one.
    Database(Option<&'a Secret>),
}

fn parse_file(text: &str, file: &Path, needs: Needs<'_>) -> Result<Profile, ProfileError> {
    parse_for(text, file, needs)
        .map_err(|problems| ProfileError::Refused(Problems { file: file.to_owned(), problems }))
}

/// The text of a profile, within its size limit.
pub(super) fn read_file(file: &Path) -> Result<String, ProfileError> {
    library_input::PROFILE.read_to_string(file).map_err(|source| {
        let file = file.to_owned();
        if !library_input::is_refusal(&source) {
            return ProfileError::Unreadable { file, source };
        }
        let problems = vec![Problem { line: None, key: String::new(), what: source.to_string() }];
        ProfileError::Refused(Problems { file, problems })
    })
}

/// Parses and validates a profile's text. Relative paths start at the directory of `file`.
///
/// # Errors
/// All errors in the text.
pub fn parse(text: &str, file: &Path) -> Result<Profile, Vec<Problem>> {
    parse_for(text, file, Needs::Everything)
}

fn parse_for(text: &str, file: &Path, needs: Needs<'_>) -> Result<Profile, Vec<Problem>> {
    // A profile of the first prototype gets one error, which says how to convert it.
    layout1::reject(text)?;

    // Kafka's keys are declared as required, which does not hold with JetStream or a PostgreSQL
    // log.
    let (mut settings, mut problems) = read::read(text)?;
    jetstream::replace_kafka_defaults(&mut settings, &mut problems);

    let index = Index::new(&settings);
    log::drop_kafka_requirements(Values(&index), &mut problems);
    problems.extend(validate::profile(Values(&index)));

    // `--database` stands in for a missing `database`, and the brokers' keys may be missing too.
    if let Needs::Database(url) = needs {
        for setting in settings.iter_mut().filter(|setting| keys::DATABASE.matches(&setting.name)) {
            setting.value = setting.value.take().or(url.cloned().map(Value::Secret));
        }
        // A problem without a line is a missing key.
        problems.retain(|Problem { line, key, .. }| {
            let is_unused = key == "destinations"
                || key.starts_with("kafka")
                || keys::DATABASE.matches(key) && url.is_some();
            line.is_some() || !is_unused
        });
    }
    if problems.is_empty() { Ok(build(file, settings)) } else { Err(problems) }
}

const VALIDATED: &str = "the profile was validated";

/// Converts settings that have passed validation into typed fields.
fn build(file: &Path, mut settings: Vec<Setting>) -> Profile {
    for setting in &mut settings {
        if keys::RUNTIME_DIRECTORY.matches(&setting.name) {
            let default = || Value::Path(default_runtime_directory(file));
            setting.value.get_or_insert_with(default);
        }
    }

    let index = Index::new(&settings);
    let values = Values(&index);
    let directory = file.parent().unwrap_or(Path::new(""));

    Profile {
        file: file.to_owned(),
        environment: Environment::of(values),
        active: values.get(keys::EXPECTED_STATE) == "ACTIVE",
        database: values.get(keys::DATABASE).clone(),
        contracts: directory.join(values.get(keys::CONTRACTS)),
        tenants: TenantMode::from_name(values.get(keys::TENANTS)).expect(VALIDATED),
        runtime_directory: directory.join(values.find(keys::RUNTIME_DIRECTORY).expect("set above")),
        kafka: kafka(values, directory),
        compression: Compression::from_name(values.get(keys::KAFKA_COMPRESSION)).expect(VALIDATED),
        normalizes_request_ids: values.find(keys::REQUEST_IDS) == Some("normalize"),
        postgres: Postgres::of(values),
        nats: NatsConnection::of(values, file),
        registry: RegistrySettings::of(values),
        cdc: Cdc::of(values),
        destinations: destinations(values),
        subscriptions: values
            .subscriptions()
            .map(|name| subscriptions::build(values, name))
            .collect(),
        relay: Relay {
            batch_size: narrow(values.get(keys::RELAY_BATCH_SIZE)),
            poll_interval: values.get(keys::RELAY_POLL_INTERVAL),
            polling: if values.is_written(keys::RELAY_POLL_INTERVAL) {
                Polling::Fixed
            } else {
                Polling::Adaptive
            },
            lease: values.get(keys::RELAY_LEASE),
        },
        keep: values.get(keys::RETENTION_PERIOD),
        backlog: BacklogQuota {
            unresolved: values.get(keys::BACKLOG_MAXIMUM_EVENTS),
            oldest_age: values.get(keys::BACKLOG_MAXIMUM_AGE),
            growth_per_second: values.find(keys::BACKLOG_MAXIMUM_GROWTH).unwrap_or(u64::MAX),
            store_bytes: values.find(keys::BACKLOG_MAXIMUM_BYTES).unwrap_or(u64::MAX),
        },
        operators_database: values.find(keys::OPERATORS_DATABASE).cloned(),
        operators: operators::of(values, directory),
        sign_in: SignInSettings::of(values),
        metrics: values.find(keys::METRICS_LISTEN),
        settings,
    }
}

fn kafka(values: Values<'_>, directory: &Path) -> Kafka {
    Kafka {
        brokers: values.list(keys::KAFKA_BROKERS).to_vec(),
        login: Login::of(values),
        timeout: values.get(keys::KAFKA_TIMEOUT),
        session_timeout: values.get(keys::KAFKA_SESSION_TIMEOUT),
        consumer_memory: values.get(keys::KAFKA_CONSUMER_MEMORY),
        evidence: values.find(keys::KAFKA_EVIDENCE).map(|file| Evidence {
            file: directory.join(file),
            keys: values.list(keys::KAFKA_EVIDENCE_KEYS).to_vec(),
        }),
    }
}

fn destinations(values: Values<'_>) -> Vec<Destination> {
    let destination = |name: &str| Destination {
        id: LogicalDestinationId::parse(name).expect(VALIDATED),
        topic: broker::topic(values, name).expect(VALIDATED),
        minimum_in_sync_replicas: narrow(
            values.get(keys::DESTINATION_MINIMUM_IN_SYNC_REPLICAS.of(name)),
        ),
        record_bytes: narrow(values.get(keys::DESTINATION_RECORD_BYTES.of(name))),
        minimum_retention: values.find(keys::DESTINATION_MINIMUM_RETENTION.of(name)),
        minimum_replicas: values.find(keys::DESTINATION_MINIMUM_REPLICATION_FACTOR.of(name)),
        records: Records::of(values, name),
        allows_compaction: values.find(keys::DESTINATION_COMPACTION.of(name)) == Some("allowed"),
        requires_validation: values.find(keys::DESTINATION_UNVALIDATED_PAYLOADS.of(name))
            == Some("refuse"),
        is_shared: values.find(keys::DESTINATION_SHARED_TOPIC.of(name)) == Some("true"),
        consumer_groups: values.list(keys::DESTINATION_CONSUMER_GROUPS.of(name)).to_vec(),
        declared: super::topics::declared(values, &format!("destinations.{name}.declared")),
    };

    let topics = values.each(keys::DESTINATION_TOPIC);
    let streams = values.each(keys::DESTINATION_STREAM);
    let names = topics.chain(streams).chain(values.each(keys::DESTINATION_BROKER));
    names.map(|(name, _)| destination(name)).collect()
}

/// Named after the profile's path, so that the sockets of several profiles on one machine stay
/// apart.
fn default_runtime_directory(file: &Path) -> PathBuf {
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let digest = Sha256Digest::of(file.as_os_str().as_encoded_bytes()).to_hex();
    std::env::temp_dir().join(format!("countersign-{}", &digest[..12]))
}
