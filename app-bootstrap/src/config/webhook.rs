//! How a subscription calls its receiver.

use super::values::narrow;
use super::{Profile, Secret, Subscription, keys};
use domain_core::inbox::schedule::Policy;
use std::num::NonZeroU32;
use std::time::Duration;

/// Time to record a request's result after its timeout.
const DRAIN_MARGIN: Duration = Duration::from_secs(5);
/// A drain blocks the polling thread, and the group evicts a member that does not poll for two
/// minutes.
const LONGEST_DRAIN: Duration = Duration::from_secs(65);

/// The request and retry settings of a subscription.
#[derive(Debug, Clone)]
pub struct Webhook {
    /// Concurrency, rate limit and retry schedule.
    pub policy: Policy,
    /// The time limit of one request.
    pub timeout: Duration,
    /// Extra request headers, one `Name: value` per line.
    pub headers: Option<Secret>,
    /// `user:password` for Basic authentication.
    pub basic_auth: Option<Secret>,
}

impl Profile {
    /// A receiver's CA, and the client certificate and key for it, each with the name of its
    /// profile key.
    pub(crate) fn webhook_tls(&self, name: &str) -> [Option<(String, &Secret)>; 3] {
        [
            keys::SUBSCRIPTION_CA.of(name),
            keys::SUBSCRIPTION_CERTIFICATE.of(name),
            keys::SUBSCRIPTION_KEY.of(name),
        ]
        .map(|key| Some((key.to_string(), self.find(key)?)))
    }

    /// The request and retry settings of one of its subscriptions.
    pub fn webhook(&self, subscription: &Subscription) -> Webhook {
        let name = subscription.consumer.as_str();
        let timeout = self.get(keys::SUBSCRIPTION_TIMEOUT.of(name));
        let mut policy = Policy::default();
        policy.concurrency = narrow(self.get(keys::SUBSCRIPTION_CONCURRENCY.of(name))) as usize;
        policy.attempt_timeout = Some(timeout);
        policy.drain_timeout = LONGEST_DRAIN.min(timeout + DRAIN_MARGIN);

        if let Some(rate) = self.find(keys::SUBSCRIPTION_RATE_LIMIT.of(name)) {
            policy.rate_limit = NonZeroU32::new(narrow(rate));
        }
        if let Some(delays) = self.find(keys::SUBSCRIPTION_RETRY_SCHEDULE.of(name)) {
            policy.retry_schedule =
                delays.iter().filter_map(|delay| super::value::delay(delay)).collect();
        }

        Webhook {
            policy,
            timeout,
            headers: self.find(keys::SUBSCRIPTION_HEADERS.of(name)).cloned(),
            basic_auth: self.find(keys::SUBSCRIPTION_BASIC_AUTH.of(name)).cloned(),
        }
    }
}
