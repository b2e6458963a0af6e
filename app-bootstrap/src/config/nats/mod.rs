//! Loads a profile's `[nats]` table for the NATS executor.
//! A profile without an outbox needs no database or Kafka.

pub(super) mod connection;
pub(super) mod rules;

use super::schema::{OptionalKey, ValueType, types};
use super::values::{Validation, Values};
use super::{Environment, Evidence, Problems, ProfileError, Setting, keys, read};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The keys that are valid outside `[nats]` in a profile without an outbox.
const SHARED: [&str; 4] = [
    keys::ENVIRONMENT.name,
    keys::EXPECTED_STATE.name,
    keys::METRICS_LISTEN.name,
    keys::POSTGRES_SERVER_CERTIFICATE.name,
];

/// The NATS settings of a profile.
#[derive(Debug, Clone)]
pub(crate) struct Nats {
    pub(crate) file: PathBuf,
    /// Whether the profile configures an outbox too.
    pub(crate) has_outbox: bool,
    pub(crate) settings: Vec<Setting>,
}

impl Nats {
    /// Reads a profile. `None` if it has no `[nats]` keys or cannot be read; [`super::load()`]
    /// reports the latter.
    pub(crate) fn load(file: &Path) -> Result<Option<Self>, ProfileError> {
        let mut nats = Self::read(file)?;
        if let Some(nats) = nats.as_mut().filter(|nats| nats.has_outbox) {
            nats.settings = super::load::load(file)?.settings;
        }
        Ok(nats)
    }

    /// Like [`Self::load`], but `None` if the profile configures an outbox too.
    pub(crate) fn load_alone(file: &Path) -> Result<Option<Self>, ProfileError> {
        Ok(Self::read(file)?.filter(|nats| !nats.has_outbox))
    }

    /// The settings are validated only if the profile has no outbox.
    fn read(file: &Path) -> Result<Option<Self>, ProfileError> {
        let text = match super::load::read_file(file) {
            Err(ProfileError::Unreadable { .. }) => return Ok(None),
            text => text?,
        };

        let (mut settings, mut problems) = read::read(&text).map_err(|problems| {
            let file = file.to_owned();
            ProfileError::Refused(Problems { file, problems })
        })?;
        let misspelled = problems.iter().any(|problem| problem.key.starts_with("nats."));
        if !rules::is_configured(Values(&settings)) && !misspelled {
            return Ok(None);
        }

        let is_ours = |name: &str| name.starts_with("nats.") || SHARED.contains(&name);
        let has_outbox =
            settings.iter().any(|setting| setting.line.is_some() && !is_ours(&setting.name));
        if has_outbox {
            return Ok(Some(Self { file: file.to_owned(), has_outbox, settings }));
        }

        settings.retain(|setting| is_ours(&setting.name));
        problems.retain(|problem| problem.line.is_some() || is_ours(&problem.key));
        let index = super::index::Index::new(&settings);
        let mut validation = Validation::new(Values(&index));
        rules::check(&mut validation);
        validation.reject_literal_secrets();
        problems.extend(validation.problems);
        if !problems.is_empty() {
            return Err(ProfileError::Refused(Problems { file: file.to_owned(), problems }));
        }
        Ok(Some(Self { file: file.to_owned(), has_outbox, settings }))
    }

    pub(crate) fn environment(&self) -> Environment {
        Environment::of(self.values())
    }

    pub(crate) fn is_active(&self) -> bool {
        self.values().get(keys::EXPECTED_STATE) == "ACTIVE"
    }

    pub(crate) fn tls_policy(&self) -> outbound_persistence_postgres::TlsPolicy {
        self.values().tls_policy()
    }

    /// The value of a key, if it is set.
    pub(crate) fn find<T: ValueType>(&self, key: OptionalKey<T>) -> Option<T::Ref<'_>> {
        self.values().find(key)
    }

    pub(crate) fn text(&self, key: OptionalKey<types::Name>) -> Option<String> {
        self.find(key).map(str::to_owned)
    }

    pub(crate) fn list(&self, key: OptionalKey<types::Names>) -> Vec<String> {
        self.values().list(key).to_vec()
    }

    /// A path, resolved against the profile's directory.
    pub(crate) fn path(&self, key: OptionalKey<types::Path>) -> Option<PathBuf> {
        Some(connection::beside(&self.file, self.find(key)?))
    }

    pub(crate) fn connection(&self) -> anyhow::Result<outbound_messaging_nats::Settings> {
        connection::settings(&self.file, self.values())
    }

    pub(crate) fn evidence(&self) -> Option<Evidence> {
        Some(Evidence {
            file: self.path(keys::NATS_EVIDENCE)?,
            keys: self.list(keys::NATS_EVIDENCE_KEYS),
        })
    }

    pub(crate) fn groups(&self) -> BTreeMap<String, Vec<String>> {
        let groups = self.values().each(keys::NATS_GROUP_PEERS);
        groups.map(|(name, peers)| (name.to_owned(), peers.to_vec())).collect()
    }

    fn values(&self) -> Values<'_> {
        Values(&self.settings)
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
        assert_eq!(nats.groups()["north"], ["ada", "bob"]);
        assert_eq!(nats.path(keys::NATS_BUNDLE), Some(nats.file.with_file_name("plant")));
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
