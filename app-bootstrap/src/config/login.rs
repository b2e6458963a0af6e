//! The Kafka logins of the relay, of each subscription and of its dead letters.
//!
//! Invariant: `[kafka]` chooses the mechanism and the CAs for all of them. A narrower table
//! replaces credentials in whole pairs, and a key that the mechanism would ignore is an error.

use super::schema::{OptionalKey, ValueType};
use super::values::{Validation, Values};
use super::{Secret, Setting, Value, keys};
use domain_core::hashing::Sha256Digest;
use outbound_messaging_kafka::{ClientCredentials, LoginError, MskIam, Tls};
use std::collections::BTreeMap;

const ROOT: &str = "kafka";
const MECHANISM: &str = login_key(keys::KAFKA_MECHANISM);
const USERNAME: &str = login_key(keys::KAFKA_USERNAME);
const PASSWORD: &str = login_key(keys::KAFKA_PASSWORD);
const CERTIFICATE: &str = login_key(keys::KAFKA_CERTIFICATE);
const KEY: &str = login_key(keys::KAFKA_KEY);
const TOKEN_URL: &str = login_key(keys::KAFKA_OAUTH_TOKEN_URL);
const CLIENT_ID: &str = login_key(keys::KAFKA_OAUTH_CLIENT_ID);
const CLIENT_SECRET: &str = login_key(keys::KAFKA_OAUTH_CLIENT_SECRET);
const EXTENSIONS: &str = login_key(keys::KAFKA_OAUTH_EXTENSIONS);
const REGION: &str = login_key(keys::KAFKA_AWS_REGION);
/// Keys that a table must set together.
const PAIRS: [[&str; 2]; 3] =
    [[USERNAME, PASSWORD], [CERTIFICATE, KEY], [CLIENT_ID, CLIENT_SECRET]];

/// The name of a `[kafka]` key within its table. A subscription's login tables use the same names.
pub(crate) const fn login_key<T: ValueType>(key: OptionalKey<T>) -> &'static str {
    key.name.split_at(ROOT.len() + 1).1
}

/// How a client authenticates to the brokers. Every kind except `Plaintext` uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
    /// The values of `[kafka]`, with those of narrower tables in their place.
    pub(crate) values: LoginTable,
}

/// The login keys of one table. `None` stands for a key that it omits.
#[derive(Debug, Clone, Default)]
pub(crate) struct LoginTable {
    /// Such as `subscriptions.billing.kafka`. After a merge, the narrowest table.
    pub(crate) name: String,
    /// Each secret with its full key, by its key within the table.
    secrets: BTreeMap<String, (String, Secret)>,
    pub(crate) oauth_token_url: Option<String>,
    pub(crate) oauth_scopes: Option<Vec<String>>,
    pub(crate) oauth_extensions: Option<Vec<String>>,
    pub(crate) aws_region: Option<String>,
    pub(crate) aws_role_arn: Option<String>,
}

impl LoginTable {
    /// `None` if the profile has no such table.
    pub(super) fn of(values: Values<'_>, name: &str) -> Option<Self> {
        let settings: BTreeMap<_, _> = values.written_in(name).collect();
        if settings.is_empty() {
            return None;
        }

        let secrets = settings.iter().filter_map(|(key, setting)| match &setting.value {
            Some(Value::Secret(secret)) => {
                Some(((*key).to_owned(), (setting.name.clone(), secret.clone())))
            }
            _ => None,
        });
        let list = |key| settings.get(key).map(|setting| texts(setting).to_vec());
        let text = |key| list(key)?.pop();

        Some(Self {
            name: name.to_owned(),
            secrets: secrets.collect(),
            oauth_token_url: text(TOKEN_URL),
            oauth_scopes: list(login_key(keys::KAFKA_OAUTH_SCOPES)),
            oauth_extensions: list(EXTENSIONS),
            aws_region: text(REGION),
            aws_role_arn: text(login_key(keys::KAFKA_AWS_ROLE_ARN)),
        })
    }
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

    /// The configured mechanism, or else the one that the credentials imply.
    /// `None` if `kafka.mechanism` is invalid.
    pub(super) fn of(values: Values<'_>) -> Option<Self> {
        let has = |wanted: &[&str]| values.written_in(ROOT).any(|(key, _)| wanted.contains(&key));
        if has(&[MECHANISM]) {
            let name = values.find(keys::KAFKA_MECHANISM)?;
            Self::ALL.iter().copied().find(|kind| kind.as_str() == name)
        } else if has(&[USERNAME, PASSWORD]) {
            Some(Self::ScramSha512)
        } else if has(&[CERTIFICATE, KEY]) {
            Some(Self::MutualTls)
        } else {
            Some(Self::Plaintext)
        }
    }

    fn required_keys(self) -> &'static [&'static str] {
        match self {
            Self::Plaintext => &[],
            Self::Plain | Self::ScramSha256 | Self::ScramSha512 => &[USERNAME, PASSWORD],
            Self::OAuthBearer => &[TOKEN_URL, CLIENT_ID, CLIENT_SECRET],
            Self::AwsMskIam => &[REGION],
            Self::MutualTls => &[CERTIFICATE, KEY],
        }
    }

    /// Whether a key of a login table would have no effect with this kind of login.
    fn ignores(self, key: &str) -> bool {
        match key.split('.').next() {
            Some(USERNAME | PASSWORD) => !self.required_keys().contains(&key),
            Some(CERTIFICATE | KEY) => self == Self::Plaintext,
            Some("oauth") => self != Self::OAuthBearer,
            Some("aws") => self != Self::AwsMskIam,
            _ => false,
        }
    }
}

impl Login {
    /// The login of `[kafka]`.
    pub(super) fn of(values: Values<'_>) -> Self {
        let empty = || LoginTable { name: ROOT.to_owned(), ..LoginTable::default() };
        Self {
            kind: LoginKind::of(values).expect("validated by the parser"),
            values: LoginTable::of(values, ROOT).unwrap_or_else(empty),
        }
    }

    /// This login with the values of a narrower table, if there is one.
    pub(super) fn overridden_by(self, narrower: Option<LoginTable>) -> Self {
        let Some(narrower) = narrower else {
            return self;
        };

        let wider = self.values;
        let values = LoginTable {
            name: narrower.name,
            secrets: wider.secrets.into_iter().chain(narrower.secrets).collect(),
            oauth_token_url: narrower.oauth_token_url.or(wider.oauth_token_url),
            oauth_scopes: narrower.oauth_scopes.or(wider.oauth_scopes),
            oauth_extensions: narrower.oauth_extensions.or(wider.oauth_extensions),
            aws_region: narrower.aws_region.or(wider.aws_region),
            aws_role_arn: narrower.aws_role_arn.or(wider.aws_role_arn),
        };
        Self { values, ..self }
    }

    /// The narrowest table that sets any of its values.
    pub fn table(&self) -> &str {
        &self.values.name
    }

    /// Whether brokers are verified with the operating system's CAs.
    pub(crate) fn uses_system_cas(&self) -> bool {
        self.kind != LoginKind::Plaintext
            && !self.values.secrets.contains_key(login_key(keys::KAFKA_CA))
    }

    /// A digest of the operating system's CAs, if this login uses them and they can be read.
    pub(crate) fn system_cas_digest(&self) -> Option<Sha256Digest> {
        let tls = self.uses_system_cas().then(Tls::with_system_cas)?;
        Some(tls.ok()?.cas_digest())
    }

    pub(crate) fn is_the_relays(&self) -> bool {
        self.table() == ROOT
    }

    /// Each secret with its key within the table and its full key.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = (&str, &str, &Secret)> {
        self.values
            .secrets
            .iter()
            .map(|(key, (full, secret))| (key.as_str(), full.as_str(), secret))
    }
}

/// Validates the login keys against each other.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let production = validation.is_production();
    let Some(kind) = LoginKind::of(values) else {
        return;
    };

    if kind == LoginKind::Plaintext && (production || values.find(keys::KAFKA_CA).is_some()) {
        let why = if production {
            "production requires TLS and a login"
        } else {
            "kafka.ca requires a login"
        };
        validation.reject(
            keys::KAFKA_USERNAME,
            format!(
                "missing; {why}: set username and password, certificate and key, or kafka.mechanism"
            ),
        );
    }

    let scheme = values.find(keys::KAFKA_OAUTH_TOKEN_URL).and_then(|url| url.get(.."http:".len()));
    if production && scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:")) {
        validation.reject(keys::KAFKA_OAUTH_TOKEN_URL, "must be an https URL in production");
    }

    check_table(validation, ROOT, kind, kind.required_keys());
    for name in values.subscriptions() {
        for table in tables_of(name) {
            check_table(validation, &table, kind, &[]);
        }
    }
}

/// Rejects a table's missing, unused and malformed keys. Only `[kafka]` has `required` ones,
/// because the narrower tables inherit them.
fn check_table(validation: &mut Validation<'_>, table: &str, kind: LoginKind, required: &[&str]) {
    let keys: BTreeMap<_, _> = validation.values.written_in(table).collect();
    let login = kind.as_str();
    for key in required.iter().filter(|key| !keys.contains_key(*key)) {
        validation
            .reject(format!("{table}.{key}"), format!("missing; the {login} login requires it"));
    }

    for (key, setting) in &keys {
        if kind.ignores(key) {
            validation.reject(
                &setting.name,
                format!(
                    "unused, because the login of [kafka] is {login}; \
                         remove it or set kafka.mechanism"
                ),
            );
            continue;
        }

        if let Err(error) = texts(setting).iter().try_for_each(|text| check_value(key, text)) {
            validation.reject(&setting.name, error);
        }

        for partner in PAIRS.iter().filter(|pair| pair.contains(key)).flatten() {
            if !keys.contains_key(partner) && !required.contains(partner) {
                validation.reject(
                    format!("{table}.{partner}"),
                    format!("missing; set it together with {key}"),
                );
            }
        }
    }
}

fn check_value(key: &str, text: &str) -> Result<(), LoginError> {
    match key {
        TOKEN_URL => ClientCredentials::parse_token_url(text).map(drop),
        EXTENSIONS => ClientCredentials::parse_extension(text).map(drop),
        REGION => MskIam::new(text).map(drop),
        _ => Ok(()),
    }
}

/// The names of a subscription's login tables: its own, and that of its dead letters.
pub(super) fn tables_of(subscription: &str) -> [String; 2] {
    ["kafka", "dead-letter-kafka"].map(|table| format!("subscriptions.{subscription}.{table}"))
}

fn texts(setting: &Setting) -> &[String] {
    match &setting.value {
        Some(Value::Text(text)) => std::slice::from_ref(text),
        Some(Value::Texts(texts)) => texts,
        _ => &[],
    }
}
