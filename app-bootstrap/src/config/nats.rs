//! The `[nats]` table of a profile. A profile with that table and no outbox needs no database or Kafka.

use super::{
    Environment, Evidence, Problem, Problems, ProfileError, Secret, Setting, Value, Values, read,
};
use domain_core::interaction::MAX_BRANCHES;
use domain_core::subject::is_token;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The keys that are valid outside `[nats]` in a profile without an outbox.
const SHARED: [&str; 3] = ["environment", "expected-state", "metrics.listen"];

/// The NATS settings of a profile.
#[derive(Debug, Clone)]
pub(crate) struct Nats {
    pub(crate) file: PathBuf,
    /// Whether the profile configures an outbox too.
    pub(crate) has_outbox: bool,
    pub(crate) settings: Vec<Setting>,
}

impl Nats {
    /// Reads a profile. `None` if it has no `[nats]` keys or cannot be read; [`super::load`] reports the latter.
    pub(crate) fn load(file: &Path) -> Result<Option<Self>, ProfileError> {
        let Ok(text) = std::fs::read_to_string(file) else {
            return Ok(None);
        };
        let (mut settings, mut problems) = read::read(&text);
        let misspelled = problems
            .iter()
            .any(|problem| problem.key.starts_with("nats."));
        if !is_configured(&settings) && !misspelled {
            return Ok(None);
        }
        let is_ours = |name: &str| name.starts_with("nats.") || SHARED.contains(&name);
        let has_outbox = settings
            .iter()
            .any(|setting| setting.line.is_some() && !is_ours(&setting.name));
        if has_outbox {
            let settings = super::load(file)?.settings;
            return Ok(Some(Self {
                file: file.to_owned(),
                has_outbox,
                settings,
            }));
        }
        settings.retain(|setting| is_ours(&setting.name));
        problems.retain(|problem| problem.line.is_some() || is_ours(&problem.key));
        let values = Values(&settings);
        let production = values.maybe_text("environment") == Some("production");
        let mut refuse = |name: &str, what: &str| {
            let line = values.setting(name).and_then(|setting| setting.line);
            problems.push(Problem {
                line,
                key: name.to_owned(),
                what: what.to_owned(),
            });
        };
        check(&values, production, &mut refuse);
        let literal = |setting: &&Setting| {
            production && matches!(setting.value, Some(Value::Secret(Secret::Literal(_))))
        };
        for setting in settings.iter().filter(literal) {
            refuse(
                &setting.name,
                "literal secrets are not allowed in production; use \"secret://file/PATH\" or \"secret://env/NAME\"",
            );
        }
        if !problems.is_empty() {
            return Err(ProfileError::Refused(Problems {
                file: file.to_owned(),
                problems,
            }));
        }
        Ok(Some(Self {
            file: file.to_owned(),
            has_outbox,
            settings,
        }))
    }

    pub(crate) fn environment(&self) -> Environment {
        match self.values().text("environment") {
            "production" => Environment::Production,
            _ => Environment::Development,
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.values().text("expected-state") == "ACTIVE"
    }

    pub(crate) fn listen(&self) -> Option<SocketAddr> {
        self.text("metrics.listen")?.parse().ok()
    }

    pub(crate) fn text(&self, key: &str) -> Option<String> {
        self.values().maybe_text(key).map(str::to_owned)
    }

    pub(crate) fn texts(&self, key: &str) -> Vec<String> {
        texts(&self.values(), key).to_vec()
    }

    pub(crate) fn secret(&self, key: &str) -> Option<Secret> {
        self.values().secret(key)
    }

    /// A path, which is relative to the profile's directory.
    pub(crate) fn path(&self, key: &str) -> Option<PathBuf> {
        match self.values().find(key) {
            Some(Value::Path(path)) => Some(self.file.parent().unwrap_or(Path::new("")).join(path)),
            _ => None,
        }
    }

    pub(crate) fn retention(&self) -> Option<Duration> {
        self.values()
            .find("nats.retention")
            .map(|_| self.values().span("nats.retention"))
    }

    pub(crate) fn evidence(&self) -> Option<Evidence> {
        Some(Evidence {
            file: self.path("nats.evidence")?,
            keys: self.texts("nats.evidence-keys"),
        })
    }

    pub(crate) fn groups(&self) -> BTreeMap<String, Vec<String>> {
        groups(&self.values())
            .map(|(_, name, peers)| (name.to_owned(), peers.to_vec()))
            .collect()
    }

    fn values(&self) -> Values<'_> {
        Values(&self.settings)
    }
}

/// Checks the rules that involve several keys.
pub(super) fn check(values: &Values<'_>, production: bool, refuse: &mut impl FnMut(&str, &str)) {
    if !is_configured(values.0) {
        return;
    }
    let written = |key: &str| {
        values
            .setting(key)
            .is_some_and(|setting| setting.line.is_some())
    };
    for (key, remedy) in [
        (
            "nats.bundle",
            "missing; set it to the directory of a locked bundle",
        ),
        (
            "nats.servers",
            "missing; set it to a list of URLs, such as [\"nats://nats.internal:4222\"]",
        ),
    ] {
        if !written(key) {
            refuse(key, remedy);
        }
    }
    for pair in [
        ["nats.evidence", "nats.evidence-keys"],
        ["nats.user", "nats.password"],
        ["nats.certificate-file", "nats.key-file"],
    ] {
        if written(pair[0]) != written(pair[1]) {
            let missing = pair[usize::from(written(pair[0]))];
            refuse(
                missing,
                &format!("missing; {} and {} must be set together", pair[0], pair[1]),
            );
        }
    }
    if written("nats.database") && written("nats.state-file") {
        refuse(
            "nats.state-file",
            "cannot be combined with nats.database; remove one of them",
        );
    }
    let servers = texts(values, "nats.servers");
    if servers.iter().any(|url| url.contains('@')) {
        refuse(
            "nats.servers",
            "must not contain credentials; use nats.user and nats.password",
        );
    } else if production && !servers.iter().all(|url| url.starts_with("tls://")) {
        refuse("nats.servers", "must be tls:// URLs in production");
    }
    for (key, _, peers) in groups(values) {
        if !peers.iter().all(|peer| is_token(peer)) {
            refuse(
                key,
                "a peer ID must be 1 to 128 ASCII letters, digits, underscores or hyphens",
            );
        } else if peers.iter().collect::<BTreeSet<_>>().len() > MAX_BRANCHES {
            refuse(
                key,
                &format!("a group can have at most {MAX_BRANCHES} peers; split it"),
            );
        }
    }
}

fn is_configured(settings: &[Setting]) -> bool {
    settings
        .iter()
        .any(|setting| setting.name.starts_with("nats.") && setting.line.is_some())
}

fn texts<'s>(values: &Values<'s>, key: &str) -> &'s [String] {
    match values.find(key) {
        Some(Value::Texts(texts)) => texts,
        _ => &[],
    }
}

/// Each group's key, name and peers.
fn groups<'s>(values: &Values<'s>) -> impl Iterator<Item = (&'s str, &'s str, &'s [String])> {
    values.0.iter().filter_map(|setting| {
        let name = setting
            .name
            .strip_prefix("nats.groups.")?
            .strip_suffix(".peers")?;
        match &setting.value {
            Some(Value::Texts(peers)) => Some((setting.name.as_str(), name, peers.as_slice())),
            _ => None,
        }
    })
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
        let nats = load(&format!(
            "{development}{NATS}groups.north.peers = ['ada', 'bob']"
        ))
        .unwrap()
        .unwrap();
        assert!(!nats.has_outbox);
        assert_eq!(nats.groups()["north"], ["ada", "bob"]);
        assert_eq!(
            nats.path("nats.bundle"),
            Some(nats.file.with_file_name("plant"))
        );
        assert!(
            load(&format!("{development}{outbox}{NATS}"))
                .unwrap()
                .unwrap()
                .has_outbox
        );
        assert!(load(&format!("{development}{outbox}")).unwrap().is_none());
        let partial = load(&format!(
            "{development}database = 'postgres://db.invalid'\n{NATS}"
        ));
        assert!(partial.unwrap_err().contains("kafka.brokers: missing"));
    }

    #[test]
    fn reports_each_mistake_with_its_key() {
        let servers = |url: &str| format!("[nats]\nbundle = 'plant'\nservers = ['{url}']");
        for (text, expected) in [
            (
                "[nats]\nbundle = 'plant'".to_owned(),
                "nats.servers: missing",
            ),
            (
                "[nats]\nbundel = 'plant'".to_owned(),
                "did you mean nats.bundle?",
            ),
            (
                servers("nats://nats.invalid"),
                "nats.servers: must be tls://",
            ),
            (
                servers("tls://ada:hunter2@nats.invalid"),
                "must not contain credentials",
            ),
            (format!("{NATS}user = 'ada'"), "nats.password: missing"),
            (
                format!("{NATS}user = 'ada'\npassword = 'hunter2'"),
                "nats.password: literal secrets",
            ),
            (
                format!("{NATS}evidence-keys = ['key']"),
                "nats.evidence: missing",
            ),
            (
                format!("{NATS}database = 'secret://env/URL'\nstate-file = 'x'"),
                "nats.state-file: cannot be combined",
            ),
            (
                format!("{NATS}groups.north.peers = ['a.*']"),
                "nats.groups.north.peers: a peer ID",
            ),
        ] {
            let message = load(&format!("environment = 'production'\n{text}")).unwrap_err();
            assert!(
                message.contains(expected) && !message.contains("hunter2"),
                "{message}"
            );
            assert!(!message.contains("kafka"), "{message}");
        }
    }
}
