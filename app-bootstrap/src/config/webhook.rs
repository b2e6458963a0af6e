//! How a subscription calls its receiver.

use super::values::narrow;
use super::values::{Validation, Values};
use super::{Secret, keys};
use domain_core::inbox::schedule::Policy;
use std::num::NonZeroU32;
use std::time::Duration;

const VALIDATED: &str = "the profile was validated";

/// Time to record a request's result after its timeout.
const DRAIN_MARGIN: Duration = Duration::from_secs(5);
/// The longest wait for the requests in flight when partitions are given up. It blocks the polling
/// thread, and the consumer group evicts a member that does not poll for two minutes.
const LONGEST_DRAIN: Duration = Duration::from_secs(65);

/// Where a subscription's events go.
#[derive(Debug, Clone)]
pub enum Delivery {
    /// They are posted.
    Webhook {
        /// The receiver's URL.
        url: String,
        /// The secret that signs requests.
        secret: Secret,
    },
    /// Workers take them from the database.
    Worker,
}

impl Delivery {
    pub(super) fn of(values: Values<'_>, name: &str) -> Self {
        if has_workers(values, name) {
            return Self::Worker;
        }
        Self::Webhook {
            url: values.find(keys::SUBSCRIPTION_URL.of(name)).expect(VALIDATED).to_owned(),
            secret: values.find(keys::SUBSCRIPTION_SECRET.of(name)).expect(VALIDATED).clone(),
        }
    }
}

fn has_workers(values: Values<'_>, name: &str) -> bool {
    values.find(keys::SUBSCRIPTION_DELIVERY.of(name)) == Some("worker")
}

/// A webhook needs its URL and its secret, and a subscription with workers has no HTTP settings.
pub(super) fn check_delivery(validation: &mut Validation<'_>, name: &str) {
    let values = validation.values;
    let url = keys::SUBSCRIPTION_URL.of(name);
    let secret = keys::SUBSCRIPTION_SECRET.of(name);
    if !has_workers(values, name) {
        if !values.is_written(url) {
            validation.reject(
                url,
                "missing; set it to the webhook's URL, or set `delivery = \"worker\"`",
            );
        }
        if !values.is_written(secret) {
            validation
                .reject(secret, format!("missing; set it to {}", super::Kind::Secret.allowed()));
        }
        return;
    }

    let problem = "applies only to a webhook; remove it, or remove `delivery = \"worker\"`";
    for key in [url, keys::SUBSCRIPTION_ALLOW_HTTP.of(name)] {
        if values.is_written(key) {
            validation.reject(key, problem);
        }
    }
    for key in [
        secret,
        keys::SUBSCRIPTION_CA.of(name),
        keys::SUBSCRIPTION_CERTIFICATE.of(name),
        keys::SUBSCRIPTION_KEY.of(name),
        keys::SUBSCRIPTION_HEADERS.of(name),
        keys::SUBSCRIPTION_BASIC_AUTH.of(name),
    ] {
        if values.is_written(key) {
            validation.reject(key, problem);
        }
    }
}

/// The request and retry settings of a subscription.
#[derive(Debug, Clone)]
pub struct WebhookSettings {
    /// Concurrency, rate limit and retry schedule.
    pub policy: Policy,
    /// The time limit of one request.
    pub timeout: Duration,
    /// Extra request headers, one `Name: value` per line.
    pub headers: Option<Secret>,
    /// `user:password` for Basic authentication.
    pub basic_auth: Option<Secret>,
    /// The CA certificates that verify the receiver.
    pub ca: Option<Secret>,
    /// The client certificate for mutual TLS.
    pub certificate: Option<Secret>,
    /// That certificate's private key.
    pub key: Option<Secret>,
}

impl WebhookSettings {
    pub(super) fn of(values: Values<'_>, name: &str) -> Self {
        let timeout = values.get(keys::SUBSCRIPTION_TIMEOUT.of(name));
        let mut policy = Policy::default();
        policy.concurrency = narrow(values.get(keys::SUBSCRIPTION_CONCURRENCY.of(name))) as usize;
        policy.attempt_timeout = Some(timeout);
        policy.drain_timeout = LONGEST_DRAIN.min(timeout + DRAIN_MARGIN);

        if let Some(rate) = values.find(keys::SUBSCRIPTION_RATE_LIMIT.of(name)) {
            policy.rate_limit = NonZeroU32::new(narrow(rate));
        }
        if let Some(delays) = values.find(keys::SUBSCRIPTION_RETRY_SCHEDULE.of(name)) {
            policy.retry_schedule =
                delays.iter().filter_map(|delay| super::value::delay(delay)).collect();
        }

        Self {
            policy,
            timeout,
            headers: values.find(keys::SUBSCRIPTION_HEADERS.of(name)).cloned(),
            basic_auth: values.find(keys::SUBSCRIPTION_BASIC_AUTH.of(name)).cloned(),
            ca: values.find(keys::SUBSCRIPTION_CA.of(name)).cloned(),
            certificate: values.find(keys::SUBSCRIPTION_CERTIFICATE.of(name)).cloned(),
            key: values.find(keys::SUBSCRIPTION_KEY.of(name)).cloned(),
        }
    }
}
