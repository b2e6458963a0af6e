//! Loads a profile's `[nats]` table for the *executor*, which runs the request and reply operations
//! of AsyncAPI contracts. `docs/reference/configuration.md` describes each key.
//! A profile without an outbox needs no database or Kafka.

pub(super) mod connection;
pub(super) mod rules;

use super::Secret;
use super::values::{Validation, Values};
use super::{Environment, Evidence, Problems, ProfileError, Setting, keys, read};
use connection::NatsConnection;
use outbound_persistence_postgres::TlsPolicy;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The keys that are valid outside `[nats]` in a profile without an outbox.
const SHARED: [&str; 5] = [
    keys::ENVIRONMENT.name,
    keys::EXPECTED_STATE.name,
    keys::METRICS_LISTEN.name,
    keys::POSTGRES_ADDRESS.name,
    keys::POSTGRES_SERVER_CERTIFICATE.name,
];

/// The NATS settings of a profile.
#[derive(Debug, Clone)]
pub(crate) struct Nats {
    pub(crate) file: PathBuf,
    /// Whether the profile configures an outbox too.
    pub(crate) has_outbox: bool,
    pub(crate) environment: Environment,
    /// `false` if `expected-state` is `DISABLED`.
    pub(crate) is_active: bool,
    pub(crate) connection: NatsConnection,
    /// The PostgreSQL URL. Without one, the executor uses `state_file`.
    pub(crate) database: Option<Secret>,
    pub(crate) tls_policy: TlsPolicy,
    /// Whether a failover is declared to change the database's address.
    pub(crate) has_changing_address: bool,
    pub(crate) state_file: PathBuf,
    /// The directory of the AsyncAPI contracts.
    pub(crate) bundle: Option<PathBuf>,
    /// The application to run, if the bundle has several.
    pub(crate) application: Option<String>,
    /// The identity under which operations start.
    pub(crate) principal: Option<String>,
    /// This application's own id among the *peers*, to which an operation sends its requests.
    pub(crate) peer: Option<String>,
    /// How long a finished operation and its idempotency key are kept.
    pub(crate) retention: Option<Duration>,
    /// The peers of each group.
    pub(crate) groups: BTreeMap<String, Vec<String>>,
    /// Peers and principals that are no longer authorized.
    pub(crate) revoked: Vec<String>,
    /// A signed file that attests who may publish results and replies.
    pub(crate) evidence: Option<Evidence>,
    pub(crate) metrics: Option<SocketAddr>,
    /// Every key with its value and line, for showing and comparing profiles.
    pub(crate) settings: Vec<Setting>,
}

/// What a profile file configures.
enum Contents {
    NoNats,
    /// Only NATS, with these validated settings.
    NatsAlone(Vec<Setting>),
    /// NATS and an outbox. The outbox's loader validates both.
    NatsAndOutbox,
}

impl Nats {
    /// Reads a profile. `None` if it has no `[nats]` keys or cannot be read; [`super::load()`]
    /// reports the latter.
    pub(crate) fn load(file: &Path) -> Result<Option<Self>, ProfileError> {
        Ok(match Self::read(file)? {
            Contents::NoNats => None,
            Contents::NatsAlone(settings) => Some(Self::of(file, settings)),
            Contents::NatsAndOutbox => {
                Some(Self { has_outbox: true, ..Self::of(file, super::load::load(file)?.settings) })
            }
        })
    }

    /// Like [`Self::load`], but `None` if the profile configures an outbox too.
    pub(crate) fn load_alone(file: &Path) -> Result<Option<Self>, ProfileError> {
        Ok(match Self::read(file)? {
            Contents::NatsAlone(settings) => Some(Self::of(file, settings)),
            Contents::NoNats | Contents::NatsAndOutbox => None,
        })
    }

    fn read(file: &Path) -> Result<Contents, ProfileError> {
        let text = match super::load::read_file(file) {
            Err(ProfileError::Unreadable { .. }) => return Ok(Contents::NoNats),
            text => text?,
        };

        let (mut settings, mut problems) = read::read(&text).map_err(|problems| {
            let file = file.to_owned();
            ProfileError::Refused(Problems { file, problems })
        })?;
        let misspelled = problems.iter().any(|problem| problem.key.starts_with("nats."));
        if !rules::is_configured(Values(&settings)) && !misspelled {
            return Ok(Contents::NoNats);
        }

        // A setting has a line only if the file sets it. Any other key in the file means an outbox.
        let is_executor_key = |name: &str| name.starts_with("nats.") || SHARED.contains(&name);
        let has_outbox = settings
            .iter()
            .any(|setting| setting.line.is_some() && !is_executor_key(&setting.name));
        if has_outbox {
            return Ok(Contents::NatsAndOutbox);
        }

        // The outbox's required keys may be missing, and a missing key's problem has no line.
        settings.retain(|setting| is_executor_key(&setting.name));
        problems.retain(|problem| problem.line.is_some() || is_executor_key(&problem.key));
        let index = super::index::Index::new(&settings);
        let mut validation = Validation::new(Values(&index));
        rules::check(&mut validation);
        validation.reject_literal_secrets();
        problems.extend(validation.problems);
        if !problems.is_empty() {
            return Err(ProfileError::Refused(Problems { file: file.to_owned(), problems }));
        }
        Ok(Contents::NatsAlone(settings))
    }

    fn of(file: &Path, settings: Vec<Setting>) -> Self {
        let values = Values(&settings);
        let text = |key| values.find(key).map(str::to_owned);
        let path = |key| values.find(key).map(|path| connection::beside(file, path));
        let groups = values.each(keys::NATS_GROUP_PEERS);

        Self {
            file: file.to_owned(),
            has_outbox: false,
            environment: Environment::of(values),
            is_active: values.get(keys::EXPECTED_STATE) == "ACTIVE",
            connection: NatsConnection::of(values, file),
            database: values.find(keys::NATS_DATABASE).cloned(),
            tls_policy: values.tls_policy(),
            has_changing_address: values.has_changing_address(),
            state_file: path(keys::NATS_STATE_FILE)
                .unwrap_or_else(|| file.with_file_name("operations.db")),
            bundle: path(keys::NATS_BUNDLE),
            application: text(keys::NATS_APPLICATION),
            principal: text(keys::NATS_PRINCIPAL),
            peer: text(keys::NATS_PEER),
            retention: values.find(keys::NATS_RETENTION),
            groups: groups.map(|(name, peers)| (name.to_owned(), peers.to_vec())).collect(),
            revoked: values.list(keys::NATS_REVOKED).to_vec(),
            evidence: path(keys::NATS_EVIDENCE).map(|file| Evidence {
                file,
                keys: values.list(keys::NATS_EVIDENCE_KEYS).to_vec(),
            }),
            metrics: values.find(keys::METRICS_LISTEN),
            settings,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NATS: &str = "[nats]\nbundle = 'plant'\nservers = ['tls://nats.invalid:4222']\n";

    fn load(text: &str) -> Result<Option<Nats>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Nats::load(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn nats_can_stand_alone_or_beside_an_outbox() {
        let development = "environment = 'development'\n";
        let outbox = "database = 'postgres://db.invalid'\nkafka.brokers = ['kafka.invalid:9092']\ndestinations.orders.topic = 'orders'\n";
        let nats = load(&format!("{development}{NATS}groups.north.peers = ['ada', 'bob']"))
            .unwrap()
            .unwrap();
        assert!(!nats.has_outbox);
        assert_eq!(nats.groups["north"], ["ada", "bob"]);
        assert_eq!(nats.bundle.clone(), Some(nats.file.with_file_name("plant")));
        assert!(load(&format!("{development}{outbox}{NATS}")).unwrap().unwrap().has_outbox);
        assert!(load(&format!("{development}{outbox}")).unwrap().is_none());

        let partial = load(&format!("{development}database = 'postgres://db.invalid'\n{NATS}"));
        assert!(partial.unwrap_err().contains("kafka.brokers: missing"));
    }

    #[test]
    fn reports_each_mistake_with_its_key() {
        let servers = |url: &str| format!("[nats]\nbundle = 'plant'\nservers = ['{url}']");
        for (text, expected) in [
            ("[nats]\nbundle = 'plant'".to_owned(), "nats.servers: missing"),
            ("[nats]\nbundel = 'plant'".to_owned(), "did you mean nats.bundle?"),
            (servers("nats://nats.invalid"), "nats.servers: must be tls://"),
            (servers("tls://ada:hunter2@nats.invalid"), "must not contain credentials"),
            (format!("{NATS}user = 'ada'"), "nats.password: missing"),
            (format!("{NATS}user = 'ada'\npassword = 'hunter2'"), "nats.password: literal secrets"),
            (format!("{NATS}evidence-keys = ['key']"), "nats.evidence: missing"),
            (
                format!("{NATS}database = 'secret://env/URL'\nstate-file = 'x'"),
                "nats.state-file: cannot be combined",
            ),
            (format!("{NATS}groups.north.peers = ['a.*']"), "nats.groups.north.peers: a peer ID"),
        ] {
            let message = load(&format!("environment = 'production'\n{text}")).unwrap_err();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
            assert!(!message.contains("kafka"), "{message}");
        }
    }
}
