//! Builds the HTTP clients of subscriptions and of Kafka Connect, and checks a subscription's
//! contract names.

use crate::config::{Delivery, Profile, Secret, Subscription, keys};
use anyhow::Context as _;
use application_core::inbox::ports::{AttemptInfo, Received, Webhook, WorkerRequest, Workers};
use application_core::relay::ports::PublishedContract;
use outbound_kafka_connect::ConnectClient;
use outbound_webhook_http::{HttpWebhook, worker_request};
use secrecy::{ExposeSecret as _, SecretString};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Where a subscription delivers its events.
pub(crate) enum Receiver {
    /// An HTTP endpoint.
    Webhook(Arc<dyn Webhook>),
    /// Processes that have only a database connection.
    Workers(Arc<dyn Workers>),
}

/// The subscription's receiver, with the current values of its secrets.
pub(crate) fn receiver(subscription: &Subscription) -> anyhow::Result<Receiver> {
    Ok(match webhook(subscription)? {
        Some(webhook) => Receiver::Webhook(Arc::new(webhook)),
        None => Receiver::Workers(Arc::new(WorkersOf(subscription.clone()))),
    })
}

/// The receiver of a subscription whose events workers take from the database.
struct WorkersOf(Subscription);

impl Workers for WorkersOf {
    fn contracts(&self) -> &[String] {
        &self.0.contracts
    }

    fn request(&self, event: &Received, info: AttemptInfo) -> WorkerRequest {
        worker_request(event, info, &self.0.destination, &self.0.forwarded_headers)
    }

    fn applied(&self, _: &Received) {}
}

/// Builds the client from the current values of its secrets. A subscription with workers has none.
pub(crate) fn webhook(subscription: &Subscription) -> anyhow::Result<Option<HttpWebhook>> {
    let Delivery::Webhook { url, secret } = &subscription.delivery else {
        return Ok(None);
    };
    let name = subscription.consumer.as_str();
    let read = |key: String, secret: &Secret| secret.read().context(key);
    let settings = &subscription.webhook;
    let secret = signing_secret(subscription, secret)?;

    let read_if_set =
        |key, secret: &Option<Secret>| secret.as_ref().map(|secret| read(key, secret)).transpose();
    let ca = read_if_set(keys::SUBSCRIPTION_CA.of(name).to_string(), &settings.ca)?;
    let certificate =
        read_if_set(keys::SUBSCRIPTION_CERTIFICATE.of(name).to_string(), &settings.certificate)?;
    let identity =
        certificate.zip(read_if_set(keys::SUBSCRIPTION_KEY.of(name).to_string(), &settings.key)?);
    let ca = ca.as_ref().map(|ca| ca.expose_secret());

    let mut webhook = HttpWebhook::with_tls(url, &secret, ca, identity)
        .map_err(anyhow::Error::from_boxed)
        .with_context(|| format!("subscriptions.{name}"))?;
    if let Some(credentials) = &settings.basic_auth {
        let key = keys::SUBSCRIPTION_BASIC_AUTH.of(name);
        let credentials = read(key.to_string(), credentials)?;
        anyhow::ensure!(
            credentials.expose_secret().contains(':'),
            "{key}: expected `user:password`"
        );
        webhook = webhook.with_basic_auth(&credentials);
    }

    if let Some(headers) = &settings.headers {
        let key = keys::SUBSCRIPTION_HEADERS.of(name);
        webhook = webhook
            .with_headers(&read(key.to_string(), headers)?)
            .with_context(|| key.to_string())?;
    }

    Ok(Some(
        webhook
            .with_timeout(settings.timeout)
            .with_forwarded_headers(&subscription.forwarded_headers)
            .with_destination(&subscription.destination),
    ))
}

/// What `serve` would say about each malformed secret that is written in the profile itself.
/// References are not read, because they may resolve only where the relay runs.
pub(crate) fn unusable_literal_secrets(profile: &Profile) -> impl Iterator<Item = String> {
    profile.subscriptions.iter().filter_map(|one| match &one.delivery {
        Delivery::Webhook { secret: secret @ Secret::Literal(_), .. } => {
            signing_secret(one, secret).err().map(|error| format!("{error:#}"))
        }
        _ => None,
    })
}

fn signing_secret(subscription: &Subscription, secret: &Secret) -> anyhow::Result<SecretString> {
    let key = || keys::SUBSCRIPTION_SECRET.of(subscription.consumer.as_str()).to_string();
    let secret = secret.read().with_context(key)?;
    HttpWebhook::check_secret(&secret).with_context(key)?;
    Ok(secret)
}

/// Builds the Kafka Connect client from the current value of its secret.
pub(crate) fn connect_client(profile: &Profile) -> anyhow::Result<ConnectClient> {
    let endpoint = profile.cdc.connect_endpoint();
    let (url, credentials) = endpoint
        .context("the profile has no [cdc] table with connect-url; see docs/guides/cdc.md")?;

    let mut connect = ConnectClient::new(url).context("cdc.connect-url")?;
    if let Some(credentials) = credentials {
        let credentials = credentials.read().context("cdc.connect-auth")?;
        anyhow::ensure!(
            credentials.expose_secret().contains(':'),
            "cdc.connect-auth: expected `user:password`"
        );
        connect = connect.with_basic_auth(&credentials);
    }
    Ok(connect)
}

/// An error message if the subscription lists contracts (event types) that the database lacks,
/// although it has others of the same destination. Such a name is probably misspelt, and the real
/// contract's events would be skipped permanently.
pub(crate) fn unknown(
    subscription: &Subscription,
    published: &[PublishedContract],
) -> Option<String> {
    // Another service's topic has no contracts in this database.
    if subscription.is_external {
        return None;
    }

    let is_own = |contract: &PublishedContract| contract.destination == subscription.destination;
    let unknown = unpublished(subscription, published);

    (published.iter().any(is_own) && !unknown.is_empty()).then(|| {
        format!(
            "contracts not published for {}: {}. Correct subscriptions.{}.contracts; \
             if another service produces them, publish its contracts in this database too",
            subscription.destination,
            unknown.join(", "),
            subscription.consumer
        )
    })
}

/// The contracts of a subscription that are neither published for its destination nor mapped.
/// A mapped contract is one that the subscription assigns to records which name none.
pub(crate) fn unpublished(
    subscription: &Subscription,
    published: &[PublishedContract],
) -> Vec<String> {
    let own = published.iter().filter(|contract| contract.destination == subscription.destination);
    let known: BTreeSet<_> = own.map(|contract| contract.name.as_str()).collect();

    let mapping = subscription.mapping.clone();
    let named =
        subscription.contracts.iter().filter(|name| mapping.contracts().all(|(id, _)| id != *name));
    named.filter(|name| !known.contains(name.as_str())).cloned().collect()
}
