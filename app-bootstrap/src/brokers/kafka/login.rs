//! Builds Kafka connections. A *login* is one client's credentials, from a *table* of the profile
//! (the TOML configuration file): `[kafka]` for the relay, or a subscription's own.
//!
//! Invariant: all unreadable secrets of a login are reported together, each by its profile key.

use crate::config::{Login, LoginKind, Profile, keys, login_key};
use crate::runtime::process::wall_clock;
use anyhow::Context as _;
use domain_core::failure::{Failure, FailureClass};
use domain_core::hashing::Sha256Digest;
use outbound_messaging_kafka::{
    Access, Authorities, ClientCertificate, ClientCredentials, Connection, LoginError, MskIam,
    Sasl, Security, Tls,
};
use secrecy::{ExposeSecret as _, SecretString};
use std::collections::BTreeMap;

/// A login's secrets, by their keys within its table.
type Secrets<'l> = BTreeMap<&'l str, SecretString>;

/// Digests of the subscriptions' own credentials, by table.
pub(super) struct SubscriptionLogins(BTreeMap<String, Vec<Sha256Digest>>);

impl SubscriptionLogins {
    /// A login with an unreadable secret is left out.
    pub(super) fn read(profile: &Profile) -> Self {
        let digests = own_logins(profile).filter_map(|(login, _, _)| {
            let secrets = read(&login).ok()?;
            let digests = secrets
                .values()
                .map(|secret| Sha256Digest::of(secret.expose_secret().as_bytes()))
                .collect();
            Some((login.table().to_owned(), digests))
        });
        Self(digests.collect())
    }

    /// Tests the logins that changed and returns the new digests. An unchanged login is not tested,
    /// so a broken subscription cannot block the rotation of another secret.
    pub(super) async fn verify_changes(&self, profile: &Profile) -> anyhow::Result<Self> {
        use FailureClass::{AuthenticationFailed, TlsFailed, Unauthorized, Unknown};
        let current = Self::read(profile);
        let changed: Vec<_> = own_logins(profile)
            .filter(|(login, _, _)| self.0.get(login.table()) != current.0.get(login.table()))
            .collect();

        // Only a failure that the credentials may have caused rejects them. An outage does not.
        for (login, topic, access) in changed {
            if let Err(failure) = probe(profile, &login, topic, access).await?
                && matches!(
                    failure.class,
                    AuthenticationFailed | TlsFailed | Unauthorized | Unknown
                )
            {
                return Err(failure).context(login.table().to_owned());
            }
        }
        Ok(current)
    }
}

/// The subscription and dead-letter logins that differ from the relay's, each with its topic and
/// the access that it needs there.
fn own_logins(profile: &Profile) -> impl Iterator<Item = (Login, &str, Access)> {
    let mut logins = Vec::new();
    for subscription in &profile.subscriptions {
        logins.push((
            profile.subscription_login(subscription),
            subscription.topic.as_str(),
            Access::Read,
        ));
        if let Some(topic) = &subscription.dead_letter_topic {
            logins.push((profile.dead_letter_login(subscription), topic, Access::Write));
        }
    }

    logins.retain(|(login, _, _)| !login.is_the_relays());
    logins.into_iter()
}

/// Tests a login against the brokers. The outer error is an unusable secret.
pub(crate) async fn probe(
    profile: &Profile,
    login: &Login,
    topic: &str,
    access: Access,
) -> anyhow::Result<Result<(), Failure>> {
    let connection = connection(profile, login)?;
    let topic = topic.to_owned();
    Ok(tokio::task::spawn_blocking(move || connection.probe(&topic, access)).await?)
}

/// Builds a connection from the current values of the login's secrets.
pub(crate) fn connection(profile: &Profile, login: &Login) -> anyhow::Result<Connection> {
    let security = match login.kind {
        LoginKind::Plaintext => Security::Plaintext,
        _ => Security::tls(tls(login)?),
    };
    Ok(Connection {
        brokers: profile.kafka.brokers.clone(),
        security,
        timeout: profile.kafka.timeout,
    })
}

fn tls(login: &Login) -> anyhow::Result<Tls> {
    let secrets = read(login)?;
    let table = || login.table().to_owned();
    let secret = |key| secrets.get(login_key(key));

    let mut tls = match secret(keys::KAFKA_CA) {
        Some(pem) => Tls::with_cas(
            Authorities::parse(pem.expose_secret(), wall_clock()).context("kafka.ca")?,
        ),
        None => Tls::with_system_cas().context("kafka.ca is not set")?,
    };
    if let Some((chain, key)) = secret(keys::KAFKA_CERTIFICATE).zip(secret(keys::KAFKA_KEY)) {
        let certificate =
            ClientCertificate::parse(chain.expose_secret(), key.clone(), wall_clock());
        tls = tls.client_certificate(certificate.with_context(table)?);
    }

    if let Some(sasl) = sasl(login, &secrets).with_context(table)? {
        tls = tls.sasl(sasl);
    }
    Ok(tls)
}

/// `None` for a login without SASL.
fn sasl(login: &Login, secrets: &Secrets<'_>) -> Result<Option<Sasl>, LoginError> {
    // The parser requires these keys, and the constructors reject empty values.
    let secret = |key| secrets.get(login_key(key)).cloned().unwrap_or_default();
    let username = secret(keys::KAFKA_USERNAME);
    let password = secret(keys::KAFKA_PASSWORD);

    Ok(Some(match login.kind {
        LoginKind::Plaintext | LoginKind::MutualTls => return Ok(None),
        LoginKind::Plain => Sasl::plain(username, password)?,
        LoginKind::ScramSha256 => Sasl::scram_sha_256(username, password)?,
        LoginKind::ScramSha512 => Sasl::scram_sha_512(username, password)?,
        LoginKind::OAuthBearer => {
            let mut client = ClientCredentials::new(
                login.values.oauth_token_url.as_deref().unwrap_or_default(),
                secret(keys::KAFKA_OAUTH_CLIENT_ID),
                secret(keys::KAFKA_OAUTH_CLIENT_SECRET),
            )?;
            for scope in login.values.oauth_scopes.iter().flatten() {
                client = client.scope(scope);
            }

            for extension in login.values.oauth_extensions.iter().flatten() {
                client = client.extension(extension)?;
            }
            Sasl::oauth(client)
        }
        LoginKind::AwsMskIam => {
            let mut iam = MskIam::new(login.values.aws_region.as_deref().unwrap_or_default())?;
            if let Some(role) = &login.values.aws_role_arn {
                iam = iam.assume_role(role);
            }
            Sasl::msk_iam(iam)
        }
    }))
}

fn read(login: &Login) -> anyhow::Result<Secrets<'_>> {
    let mut secrets = Secrets::new();
    let mut errors = Vec::new();
    for (key, full_key, secret) in login.secrets() {
        match secret.read() {
            Ok(value) => {
                secrets.insert(key, value);
            }
            Err(error) => errors.push(format!("{full_key}: {error}")),
        }
    }
    anyhow::ensure!(errors.is_empty(), errors.join("\n"));

    Ok(secrets)
}
