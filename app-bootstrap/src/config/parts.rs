//! Groups the settings that `serve` can reload into *parts*, and merges such parts from a newer
//! version of the profile.
//!
//! Invariant: a reload never adds or removes a subscription or the CDC monitor, and never changes
//! the environment or the kind of Kafka login, because only startup checks that the build was
//! tested for those.

use super::{Profile, Setting, jetstream, keys};
use application_core::BrokerKind;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::discriminant;

/// The keys of a subscription that describe its receiver.
const WEBHOOK_KEYS: [&str; 12] = [
    "url",
    "allow-http",
    "ca",
    "certificate",
    "key",
    "secret",
    "headers",
    "basic-auth",
    "timeout",
    "concurrency",
    "rate-limit",
    "retry-schedule",
];

/// Settings that are tested and replaced together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Database,
    OperatorDatabase,
    Destinations,
    /// The brokers' addresses, the logins of the relay and the subscriptions, and the provisioning
    /// evidence.
    Broker,
    /// The connection to NATS. It replaces [`Self::Broker`] in a profile with JetStream
    /// destinations.
    Nats,
    /// The URL and credentials of Kafka Connect.
    Connect,
    /// The receiver of the subscription with this name.
    Webhook(String),
}

impl Part {
    /// Whether a profile key belongs to this part.
    pub(crate) fn has(&self, key: &str) -> bool {
        match self {
            Self::Database => key == keys::DATABASE.name,
            Self::OperatorDatabase => key == keys::OPERATORS_DATABASE.name,
            Self::Destinations => key.starts_with("destinations."),
            Self::Broker => {
                key.starts_with("kafka.") && key != keys::KAFKA_COMPRESSION.name
                    || login_owner(key).is_some()
            }
            Self::Nats => jetstream::CONNECTION_KEYS.contains(&key),
            Self::Connect => {
                [keys::CDC_CONNECT_URL.name, keys::CDC_CONNECT_AUTH.name].contains(&key)
            }
            Self::Webhook(name) => key
                .strip_prefix("subscriptions.")
                .and_then(|rest| rest.strip_prefix(name.as_str())?.strip_prefix('.'))
                .is_some_and(|key| WEBHOOK_KEYS.contains(&key)),
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database => f.write_str(keys::DATABASE.name),
            Self::OperatorDatabase => f.write_str(keys::OPERATORS_DATABASE.name),
            Self::Destinations => f.write_str("destinations"),
            Self::Broker => f.write_str("kafka"),
            Self::Nats => f.write_str("nats"),
            Self::Connect => f.write_str("cdc"),
            Self::Webhook(name) => write!(f, "subscriptions.{name}"),
        }
    }
}

/// The subscription whose Kafka login or dead-letter login a key belongs to.
fn login_owner(key: &str) -> Option<&str> {
    let rest = key.strip_prefix("subscriptions.")?;
    [".kafka.", ".dead-letter-kafka."]
        .into_iter()
        .find_map(|table| Some(rest.rsplit_once(table)?.0))
}

impl Profile {
    /// Its parts in the order of reloading: new destinations and brokers are checked against the
    /// database.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let mut parts = vec![Part::Database, Part::OperatorDatabase, Part::Destinations];
        parts.extend((self.broker() != BrokerKind::PostgreSql).then(|| self.broker_part()));
        parts.extend(self.cdc.connect_endpoint().map(|_| Part::Connect));
        let subscriptions = self.subscriptions.iter();
        parts.extend(
            subscriptions.map(|subscription| Part::Webhook(subscription.consumer.to_string())),
        );
        parts
    }

    /// The part with the broker's addresses and credentials.
    pub(crate) fn broker_part(&self) -> Part {
        if self.broker() == BrokerKind::JetStream { Part::Nats } else { Part::Broker }
    }

    /// The key whose value in `newer` prevents this profile from taking any of its settings.
    pub(crate) fn needs_restart_for(&self, newer: &Self) -> Option<&'static str> {
        let changes = |kind| (self.broker() == kind) != (newer.broker() == kind);
        if self.environment != newer.environment {
            Some(keys::ENVIRONMENT.name)
        } else if changes(BrokerKind::PostgreSql) {
            Some(keys::DESTINATION_BROKER.name)
        } else if changes(BrokerKind::JetStream) {
            Some(keys::DESTINATION_STREAM.name)
        } else if self.destinations.is_empty() != newer.destinations.is_empty() {
            Some("destinations")
        } else if self.relay_login().kind != newer.relay_login().kind {
            Some(keys::KAFKA_MECHANISM.name)
        } else {
            None
        }
    }

    /// A copy with these parts taken from a newer version of the profile, as far as that still has
    /// them.
    pub(crate) fn with_parts(&self, newer: &Self, parts: &[Part]) -> Self {
        let mut profile = self.clone();
        let mut available = newer.parts();
        available.retain(|part| parts.contains(part));

        for part in &available {
            match part {
                Part::Database => profile.database = newer.database.clone(),
                Part::OperatorDatabase => {
                    (profile.operators_database).clone_from(&newer.operators_database);
                }
                Part::Destinations => profile.destinations.clone_from(&newer.destinations),
                Part::Broker => {
                    profile.kafka = newer.kafka.clone();
                    for own in &mut profile.subscriptions {
                        if let Some(newer) = newer.subscription(own.consumer.as_str()) {
                            own.login.clone_from(&newer.login);
                            own.dead_letter_login.clone_from(&newer.dead_letter_login);
                        }
                    }
                }
                Part::Nats => profile.nats = newer.nats.clone(),
                Part::Connect => {
                    profile.cdc.connect_url.clone_from(&newer.cdc.connect_url);
                    profile.cdc.connect_auth.clone_from(&newer.cdc.connect_auth);
                }
                Part::Webhook(name) => {
                    let mut own = profile.subscriptions.iter_mut();
                    if let Some(own) =
                        own.find(|subscription| subscription.consumer.as_str() == name)
                        && let Some(newer) = newer.subscription(name)
                    {
                        // A change between a webhook and workers needs a restart.
                        if discriminant(&own.delivery) == discriminant(&newer.delivery) {
                            own.delivery = newer.delivery.clone();
                        }
                        own.webhook = newer.webhook.clone();
                    }
                }
            }
        }

        // `settings` has the same values as a flat list, for showing and comparing profiles, so it
        // must match the fields above. The login of a subscription that only one of the two
        // profiles has is not taken.
        let is_in_both =
            |name: &str| self.subscription(name).and(newer.subscription(name)).is_some();
        let is_taken = |setting: &Setting| {
            available.iter().any(|part| part.has(&setting.name))
                && login_owner(&setting.name).is_none_or(is_in_both)
        };
        profile.settings.retain(|setting| !is_taken(setting));

        let taken = newer.settings.iter().filter(|setting| is_taken(setting));
        profile.settings.extend(taken.cloned());
        profile
    }

    /// The keys whose values differ in `other`.
    /// A subscription that only one of them has is named by its table, instead of by each key.
    pub(crate) fn differences(&self, other: &Self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (this, that) in [(self, other), (other, self)] {
            let only_in_this = this
                .subscriptions
                .iter()
                .map(|subscription| subscription.consumer.as_str())
                .filter(|name| that.subscription(name).is_none());
            let tables = Vec::from_iter(only_in_this.map(|name| format!("subscriptions.{name}.")));
            let values = BTreeMap::from_iter(
                that.settings.iter().map(|setting| (&setting.name, &setting.value)),
            );

            for Setting { name, value, .. } in &this.settings {
                if value.is_some() && values.get(name) != Some(&value) {
                    let table = tables.iter().find(|table| name.starts_with(*table));
                    let name = table.map_or(name.as_str(), |table| table.trim_end_matches('.'));
                    names.insert(name.to_owned());
                }
            }
        }
        names
    }

    pub(crate) fn subscription(&self, name: &str) -> Option<&super::Subscription> {
        self.subscriptions.iter().find(|subscription| subscription.consumer.as_str() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Delivery, Subscription};

    /// A profile with these subscriptions and the lines `more`. Every address and secret contains
    /// `version`, which shows where a merged value came from.
    fn profile(version: &str, subscriptions: &[&str], more: &str) -> Profile {
        let mut text = format!(
            "environment = 'development'\ndatabase = 'postgres://{version}.invalid'\n\
             kafka.brokers = ['{version}.invalid:9092']\nkafka.username = 'relay'\nkafka.password = '{version}'\n\
             destinations.shop.topic = 'shop'\n{more}\n"
        );
        for name in subscriptions {
            text += &format!(
                "[subscriptions.{name}]\ndestination = 'shop'\ncontracts = ['shop.{version}.placed']\n\
                 url = 'http://{version}.invalid'\nsecret = 'secret://env/{version}'\n\
                 kafka.username = 'reader'\nkafka.password = 'secret://env/{version}'\n"
            );
        }
        super::super::parse(&text, "countersign.toml".as_ref()).unwrap()
    }

    fn endpoint(subscription: &Subscription) -> (&str, &crate::config::Secret) {
        match &subscription.delivery {
            Delivery::Webhook { url, secret } => (url, secret),
            Delivery::Worker => panic!("the subscription has no webhook"),
        }
    }

    #[test]
    fn takes_only_the_requested_parts_that_both_profiles_have() {
        let old = profile("old", &["kept", "removed"], "cdc.connect-url = 'http://old.invalid'");
        let new = profile("new", &["kept", "added"], "kafka.compression = 'gzip'");
        let merged = old.with_parts(&new, &old.parts());
        assert_eq!(merged.parts(), old.parts());
        assert_eq!(merged.database, new.database);
        assert_eq!(merged.kafka.brokers, ["new.invalid:9092"]);
        assert_eq!(merged.compression, old.compression);
        assert_eq!(merged.cdc.connect_endpoint().unwrap().0, "http://old.invalid");

        for (name, version) in [("kept", "new"), ("removed", "old")] {
            let subscription = merged.subscription(name).unwrap();
            let (url, secret) = endpoint(subscription);
            assert_eq!(url, format!("http://{version}.invalid"));
            // The contracts belong to no part, so they are never reloaded.
            assert_eq!(subscription.contracts, ["shop.old.placed"]);
            let login = merged.subscription_login(subscription);
            let (.., password) = login.secrets().find(|(key, ..)| *key == "password").unwrap();
            assert_eq!(password.to_string(), format!("secret://env/{version}"));
            assert_eq!(secret, password);
        }

        let one = old.with_parts(&new, &[Part::Webhook("kept".to_owned())]);
        assert_eq!(endpoint(one.subscription("kept").unwrap()).0, "http://new.invalid");
        assert_eq!(one.kafka.brokers, old.kafka.brokers);
    }

    #[test]
    fn another_mechanism_needs_a_restart() {
        let old = profile("old", &[], "");
        assert_eq!(old.needs_restart_for(&profile("new", &[], "")), None);
        let plain = profile("old", &[], "kafka.mechanism = 'PLAIN'");
        assert_eq!(old.needs_restart_for(&plain), Some("kafka.mechanism"));
    }
}
