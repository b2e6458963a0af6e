//! Destinations with `broker = "postgresql"`, whose events go to a log in the outbox's database.
//!
//! Invariant: either all of a profile's destinations have that key or none has, and such a profile
//! sets no key that would be ignored.

use super::index::Index;
use super::read::{Problem, Setting};
use super::values::{Validation, Values};
use super::{Profile, keys};
use application_core::BrokerKind;
use domain_core::identity::LogicalDestinationId;
use std::collections::BTreeSet;

/// The tables whose keys all apply.
const TABLES: [&str; 7] =
    ["postgres", "relay", "retention", "backlog", "metrics", "operators", "nats"];
/// The keys of a destination that apply.
const DESTINATION_KEYS: [&str; 4] = ["broker", "record-bytes", "unvalidated-payloads", "format"];
/// The keys of a subscription that apply.
const SUBSCRIPTION_KEYS: [&str; 16] = [
    "destination",
    "contracts",
    "start",
    "delivery",
    "url",
    "allow-http",
    "ca",
    "certificate",
    "key",
    "secret",
    "headers",
    "basic-auth",
    "concurrency",
    "rate-limit",
    "timeout",
    "retry-schedule",
];

impl Profile {
    /// The bytes of records that all subscriptions may keep in memory.
    pub(crate) fn consumer_memory(&self) -> u64 {
        // The two keys have the same default, and a profile can set only one of them.
        self.postgres.consumer_memory.unwrap_or(self.kafka.consumer_memory)
    }

    /// The key that sets [`Self::consumer_memory`].
    pub(crate) fn consumer_memory_key(&self) -> &'static str {
        match self.broker() {
            BrokerKind::PostgreSql => keys::POSTGRES_CONSUMER_MEMORY.name,
            _ => keys::KAFKA_CONSUMER_MEMORY.name,
        }
    }

    /// The settings without those that PostgreSQL as the broker rules out.
    pub(super) fn shown_settings(&self) -> Vec<Setting> {
        if self.broker() != BrokerKind::PostgreSql {
            return self.settings.clone();
        }

        let applicable = applicable_keys(Values(&Index::new(&self.settings)));
        self.settings.iter().filter(|setting| applicable.contains(&setting.name)).cloned().collect()
    }
}

/// The first destination that has a `broker`, even an invalid one.
pub(super) fn first_destination(values: Values<'_>) -> Option<&str> {
    destinations(values).find(|name| values.is_written(keys::DESTINATION_BROKER.of(name)))
}

/// The name of every destination, valid or not.
fn destinations(values: Values<'_>) -> impl Iterator<Item = &str> {
    // Every destination has a setting for `broker`, even if the file omits the key.
    values.0.all().iter().filter_map(|setting| keys::DESTINATION_BROKER.entry_in(&setting.name))
}

/// The full names of the keys that work with this broker.
fn applicable_keys(values: Values<'_>) -> BTreeSet<String> {
    let all = values.0.all().iter().map(|setting| &setting.name);
    let general =
        all.filter(|name| name.split_once('.').is_none_or(|(table, _)| TABLES.contains(&table)));

    let of_destinations = destinations(values)
        .flat_map(|name| DESTINATION_KEYS.map(|key| format!("destinations.{name}.{key}")));
    let of_subscriptions = (values.subscriptions())
        .flat_map(|name| SUBSCRIPTION_KEYS.map(|key| format!("subscriptions.{name}.{key}")));
    general.cloned().chain(of_destinations).chain(of_subscriptions).collect()
}

/// Drops the errors about missing Kafka keys, if the profile needs none.
pub(super) fn drop_kafka_requirements(values: Values<'_>, problems: &mut Vec<Problem>) {
    if first_destination(values).is_some() {
        problems.retain(|Problem { line, key, .. }| {
            // A problem without a line is a missing key.
            let is_for_kafka =
                keys::KAFKA_BROKERS.matches(key) || keys::DESTINATION_TOPIC.entry_in(key).is_some();
            line.is_some() || !is_for_kafka
        });
    }
}

/// Rejects a mix of brokers, and each written key that this broker would ignore.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let Some(first) = first_destination(values) else {
        if values.is_written(keys::POSTGRES_CONSUMER_MEMORY) {
            validation.reject(
                keys::POSTGRES_CONSUMER_MEMORY,
                "applies only with broker = \"postgresql\"; set kafka.consumer-memory instead",
            );
        }
        return;
    };

    for name in destinations(values) {
        check_destination(validation, name, first);
    }

    let applicable = applicable_keys(values);
    // A setting has a line only if the file sets it.
    let written = values.0.all().iter().filter(|setting| setting.line.is_some());
    for setting in written.filter(|setting| !applicable.contains(&setting.name)) {
        let remedy = if keys::KAFKA_CONSUMER_MEMORY.matches(&setting.name) {
            "set postgres.consumer-memory instead"
        } else {
            "remove it"
        };
        let reason = format!("does not work with broker = \"postgresql\", which {first} has");
        validation.reject(&setting.name, format!("{reason}; {remedy}"));
    }
}

/// `first` is a destination that has a `broker`, for the error message.
fn check_destination(validation: &mut Validation<'_>, name: &str, first: &str) {
    let values = validation.values;
    let broker = keys::DESTINATION_BROKER.of(name);
    if !values.is_written(broker) {
        validation.reject(
            broker,
            format!(
                "missing; a profile has one broker, and that of {first} is PostgreSQL. Set it to \
                 \"postgresql\", or move this destination to a second profile with the same database"
            ),
        );
    } else if let Err(error) = LogicalDestinationId::parse(name) {
        validation.reject(broker, error);
    }

    let format = keys::DESTINATION_FORMAT.of(name);
    if values.find(format).is_some_and(|format| format != "envelope") {
        validation.reject(format, "must be \"envelope\" with broker = \"postgresql\"");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KEYS;
    use crate::release::cards::Tuple;

    const DESTINATION: &str = "[destinations.shop]\nbroker = 'postgresql'\n";
    const SUBSCRIPTION: &str = "[subscriptions.billing]\ndestination = 'shop'\n\
        contracts = ['shop.order.placed']\nurl = 'https://billing.invalid'\n\
        secret = 'secret://env/SECRET'\n";

    fn parse(environment: &str, rest: &str) -> Result<Profile, Vec<Problem>> {
        let text = format!("environment = '{environment}'\ndatabase = 'secret://env/URL'\n{rest}");
        crate::config::parse(&text, "countersign.toml".as_ref())
    }

    #[test]
    fn a_profile_with_logs_needs_no_kafka_and_shows_none() {
        for environment in ["development", "production"] {
            let text = format!("postgres.consumer-memory = 4096\n{DESTINATION}{SUBSCRIPTION}");
            let profile = parse(environment, &text).unwrap();
            assert_eq!(profile.broker(), BrokerKind::PostgreSql);
            assert_eq!(profile.subscriptions[0].topic, "@shop");
            assert_eq!(profile.consumer_memory(), 4_096);
            assert_eq!(Tuple::of(&profile).tuple_id, format!("postgresql-{environment}.v1"));
            assert!(!profile.as_text().contains("kafka"), "{}", profile.as_text());

            let refusal = profile.require_kafka("adoption").unwrap_err().to_string();
            assert!(refusal.starts_with("adoption needs Kafka"), "{refusal}");
        }
    }

    /// Sets each key in turn, in the table where it belongs. The value is always 0, because an
    /// invalid value only adds an error of its own.
    #[test]
    fn refuses_by_name_every_key_that_would_be_ignored() {
        let mut refused = BTreeSet::new();
        for key in KEYS {
            let (before, destination, subscription) = match key.name.split_once(".*.") {
                Some(("destinations", rest)) => (None, Some(rest), None),
                Some(("subscriptions", rest)) => (None, None, Some(rest)),
                _ => (Some(key.name), None, None),
            };
            let line =
                |key: Option<&str>| key.map(|key| format!("{} = 0\n", key.replace('*', "x")));
            let [before, destination, subscription] =
                [before, destination, subscription].map(|key| line(key).unwrap_or_default());

            let text = format!("{before}{DESTINATION}{destination}{SUBSCRIPTION}{subscription}");
            let problems = parse("production", &text).err().unwrap_or_default();
            if problems.iter().any(|problem| problem.what.starts_with("does not work with")) {
                refused.insert(key.name);
            }
        }

        // Every key that concerns Kafka is refused.
        let names = KEYS.iter().map(|key| key.name);
        let of_kafka =
            |name: &&str| ["kafka", "registry", "cdc"].iter().any(|part| name.contains(part));
        assert!(names.clone().filter(of_kafka).all(|name| refused.contains(name)));

        // Of the keys of destinations and subscriptions, exactly these are accepted.
        let accepted = names.filter(|name| !refused.contains(name));
        let accepted =
            Vec::from_iter(accepted.filter(|name| name.contains(".*.")).filter_map(|name| {
                name.strip_prefix("destinations.*.").or(name.strip_prefix("subscriptions.*."))
            }));
        assert_eq!(
            accepted.join(" "),
            "broker format unvalidated-payloads record-bytes destination start contracts delivery url \
             allow-http ca certificate key secret concurrency rate-limit timeout retry-schedule \
             headers basic-auth"
        );
    }

    #[test]
    fn names_each_value_that_cannot_work() {
        for (text, expected) in [
            (format!("{DESTINATION}format = 'payload'"), "destinations.shop.format: must be"),
            (DESTINATION.replace("postgresql", "postgres"), "destinations.shop.broker: must be"),
            (DESTINATION.replace("shop", "Shop"), "destinations.Shop.broker: "),
            (
                format!("{DESTINATION}[destinations.mail]\nrecord-bytes = 9000"),
                "destinations.mail.broker: missing; a profile has one broker",
            ),
            (
                "postgres.consumer-memory = 4096\nkafka.brokers = ['kafka.invalid:9092']\n\
                 destinations.shop.topic = 'shop'"
                    .to_owned(),
                "postgres.consumer-memory: applies only with",
            ),
        ] {
            let problems = parse("development", &text).unwrap_err();
            let messages = Vec::from_iter(problems.iter().map(ToString::to_string));
            assert!(matches!(&messages[..], [one] if one.starts_with(expected)), "{messages:?}");
        }
    }
}
