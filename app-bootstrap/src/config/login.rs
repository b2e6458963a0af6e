//! The Kafka logins of the relay, of each subscription and of its dead letters.
//!
//! Invariant: `[kafka]` chooses the mechanism and the CAs for all of them. A narrower table replaces credentials in
//! whole pairs, and a key that the mechanism would ignore is an error.

use super::{Profile, Secret, Setting, Subscription, Value, Values};
use outbound_messaging_kafka::{ClientCredentials, LoginError, MskIam};
use std::collections::BTreeMap;
use std::time::Duration;

const ROOT: &str = "kafka";
const PAIRS: [[&str; 2]; 3] = [
    ["username", "password"],
    ["certificate", "key"],
    ["oauth.client-id", "oauth.client-secret"],
];

/// How a client authenticates to the brokers. Every kind except `Plaintext` uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LoginKind {
    /// No TLS and no login; development only.
    Plaintext,
    /// SASL `PLAIN`.
    Plain,
    /// SASL `SCRAM-SHA-256`.
    ScramSha256,
    /// SASL `SCRAM-SHA-512`.
    ScramSha512,
    /// SASL `OAUTHBEARER` with client credentials.
    OAuthBearer,
    /// SASL `OAUTHBEARER` with tokens signed for Amazon MSK.
    AwsMskIam,
    /// A client certificate without SASL.
    MutualTls,
}

/// The effective login settings of one client.
#[derive(Debug, Clone)]
pub struct Login {
    /// The mechanism.
    pub kind: LoginKind,
    /// The narrowest table that sets any of them, such as `subscriptions.billing.kafka`.
    pub table: String,
    /// By their key within the table.
    settings: BTreeMap<String, Setting>,
}

impl LoginKind {
    /// Every kind.
    pub const ALL: &[Self] = &[
        Self::Plaintext,
        Self::Plain,
        Self::ScramSha256,
        Self::ScramSha512,
        Self::OAuthBearer,
        Self::AwsMskIam,
        Self::MutualTls,
    ];

    /// The name; for SASL, the value of `kafka.mechanism`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::AwsMskIam => "AWS_MSK_IAM",
            Self::MutualTls => "MUTUAL-TLS",
        }
    }

    /// `None` if `kafka.mechanism` is invalid.
    pub(super) fn of(values: &Values<'_>) -> Option<Self> {
        let has = |wanted: &[&str]| written(values, ROOT).any(|(key, _)| wanted.contains(&key));
        if has(&["mechanism"]) {
            let name = values.maybe_text("kafka.mechanism")?;
            Self::ALL.iter().copied().find(|kind| kind.as_str() == name)
        } else if has(&["username", "password"]) {
            Some(Self::ScramSha512)
        } else if has(&["certificate", "key"]) {
            Some(Self::MutualTls)
        } else {
            Some(Self::Plaintext)
        }
    }

    fn required_keys(self) -> &'static [&'static str] {
        match self {
            Self::Plaintext => &[],
            Self::Plain | Self::ScramSha256 | Self::ScramSha512 => &["username", "password"],
            Self::OAuthBearer => &["oauth.token-url", "oauth.client-id", "oauth.client-secret"],
            Self::AwsMskIam => &["aws.region"],
            Self::MutualTls => &["certificate", "key"],
        }
    }

    fn ignores(self, key: &str) -> bool {
        match key.split('.').next() {
            Some("username" | "password") => !self.required_keys().contains(&key),
            Some("certificate" | "key") => self == Self::Plaintext,
            Some("oauth") => self != Self::OAuthBearer,
            Some("aws") => self != Self::AwsMskIam,
            _ => false,
        }
    }
}

impl Login {
    /// Whether brokers are verified with the operating system's CAs.
    pub fn uses_system_cas(&self) -> bool {
        self.kind != LoginKind::Plaintext && !self.settings.contains_key("ca")
    }

    /// Whether the client presents a certificate, alone or in addition to SASL.
    pub fn has_client_certificate(&self) -> bool {
        self.settings.contains_key("certificate")
    }

    pub(crate) fn is_the_relays(&self) -> bool {
        self.table == ROOT
    }

    /// Each secret with its key within the table and its full key.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = (&str, &str, &Secret)> {
        self.settings
            .iter()
            .filter_map(|(key, setting)| match &setting.value {
                Some(Value::Secret(secret)) => Some((key.as_str(), setting.name.as_str(), secret)),
                _ => None,
            })
    }

    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.texts(key).first().map(String::as_str)
    }

    pub(crate) fn texts(&self, key: &str) -> &[String] {
        self.settings.get(key).map_or(&[], texts)
    }
}

impl Profile {
    /// The login that produces events.
    pub fn relay_login(&self) -> Login {
        self.login(&[])
    }

    /// The login that consumes for a subscription; the relay's by default.
    pub fn subscription_login(&self, subscription: &Subscription) -> Login {
        self.login(&tables_of(subscription.consumer.as_str())[..1])
    }

    /// The login that produces a subscription's dead letters; the subscription's by default.
    pub fn dead_letter_login(&self, subscription: &Subscription) -> Login {
        self.login(&tables_of(subscription.consumer.as_str()))
    }

    /// The provisioning evidence that the broker must match.
    pub(crate) fn broker_evidence(&self) -> Option<&super::Evidence> {
        self.kafka.evidence.as_ref()
    }

    /// Whether a key belongs to the broker login of the relay, of a subscription or of its dead letters.
    pub(crate) fn is_broker_login(&self, key: &str) -> bool {
        let subscriptions = self.subscriptions.iter();
        let mut tables = subscriptions
            .flat_map(|one| tables_of(one.consumer.as_str()))
            .chain([ROOT.to_owned()]);
        tables.any(|table| {
            key.strip_prefix(&table)
                .is_some_and(|rest| rest.starts_with('.'))
        })
    }

    pub(crate) fn kafka_timeout(&self) -> Duration {
        Values(&self.settings).span("kafka.timeout")
    }

    fn login(&self, overrides: &[String]) -> Login {
        let values = Values(&self.settings);
        let mut login = Login {
            kind: LoginKind::of(&values).expect("validated by the parser"),
            table: ROOT.to_owned(),
            settings: BTreeMap::new(),
        };
        for table in std::iter::once(ROOT).chain(overrides.iter().map(String::as_str)) {
            for (key, setting) in written(&values, table) {
                login.table = table.to_owned();
                login.settings.insert(key.to_owned(), setting.clone());
            }
        }
        login
    }
}

/// Validates the login keys against each other.
pub(super) fn check(values: &Values<'_>, production: bool, refuse: &mut impl FnMut(&str, &str)) {
    let Some(kind) = LoginKind::of(values) else {
        return;
    };
    if kind == LoginKind::Plaintext && (production || values.find("kafka.ca").is_some()) {
        let why = if production {
            "production requires TLS and a login"
        } else {
            "kafka.ca requires a login"
        };
        refuse(
            "kafka.username",
            &format!(
                "missing; {why}: set username and password, certificate and key, or kafka.mechanism"
            ),
        );
    }
    if production
        && values
            .maybe_text("kafka.oauth.token-url")
            .is_some_and(|url| {
                url.get(..5)
                    .is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:"))
            })
    {
        refuse(
            "kafka.oauth.token-url",
            "must be an https URL in production",
        );
    }
    check_table(values, ROOT, kind, kind.required_keys(), refuse);
    for (_, name, _) in values.each("subscriptions", "destination") {
        for table in tables_of(name) {
            check_table(values, &table, kind, &[], refuse);
        }
    }
}

fn check_table(
    values: &Values<'_>,
    table: &str,
    kind: LoginKind,
    required: &[&str],
    refuse: &mut impl FnMut(&str, &str),
) {
    let keys: BTreeMap<_, _> = written(values, table).collect();
    let login = kind.as_str();
    for key in required.iter().filter(|key| !keys.contains_key(*key)) {
        refuse(
            &format!("{table}.{key}"),
            &format!("missing; the {login} login requires it"),
        );
    }
    for (key, setting) in &keys {
        if kind.ignores(key) {
            refuse(
                &setting.name,
                &format!(
                    "unused, because the login of [kafka] is {login}; remove it or set kafka.mechanism"
                ),
            );
            continue;
        }
        if let Err(error) = texts(setting)
            .iter()
            .try_for_each(|text| check_value(key, text))
        {
            refuse(&setting.name, &error.to_string());
        }
        for partner in PAIRS.iter().filter(|pair| pair.contains(key)).flatten() {
            if !keys.contains_key(partner) && !required.contains(partner) {
                refuse(
                    &format!("{table}.{partner}"),
                    &format!("missing; set it together with {key}"),
                );
            }
        }
    }
}

fn check_value(key: &str, text: &str) -> Result<(), LoginError> {
    match key {
        "oauth.token-url" => ClientCredentials::parse_token_url(text).map(drop),
        "oauth.extensions" => ClientCredentials::parse_extension(text).map(drop),
        "aws.region" => MskIam::new(text).map(drop),
        _ => Ok(()),
    }
}

fn tables_of(subscription: &str) -> [String; 2] {
    ["kafka", "dead-letter-kafka"].map(|table| format!("subscriptions.{subscription}.{table}"))
}

/// The settings that the file has in `table`, with their keys within it.
pub(super) fn written<'s>(
    values: &Values<'s>,
    table: &str,
) -> impl Iterator<Item = (&'s str, &'s Setting)> {
    let in_file = values.0.iter().filter(|setting| setting.line.is_some());
    in_file.filter_map(move |setting| {
        Some((
            setting.name.strip_prefix(table)?.strip_prefix('.')?,
            setting,
        ))
    })
}

fn texts(setting: &Setting) -> &[String] {
    match &setting.value {
        Some(Value::Text(text)) => std::slice::from_ref(text),
        Some(Value::Texts(texts)) => texts,
        _ => &[],
    }
}
