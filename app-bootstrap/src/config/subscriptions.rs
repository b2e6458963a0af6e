//! Builds and validates the `[subscriptions.NAME]` tables of a profile (the configuration file).
//!
//! A subscription is a consumer. It reads either the topic of one of the profile's own
//! `[destinations]`, or another service's topic.

use super::WebhookSettings;
use super::login::{self, LoginTable};
use super::values::{Validation, Values, narrow};
use super::{Subscription, broker, keys};
use domain_core::identity::ConsumerId;
use inbound_messaging_kafka::{Configuration, Start};

const VALIDATED: &str = "the profile was validated";

/// The subscription with this name, from a profile that has passed [`check`].
pub(super) fn build(values: Values<'_>, name: &str) -> Subscription {
    let destination = values.find(keys::SUBSCRIPTION_DESTINATION.of(name));
    let (topic, record_bytes) = match destination {
        Some(own) => {
            (broker::topic(values, own), values.find(keys::DESTINATION_RECORD_BYTES.of(own)))
        }
        None => (
            values.find(keys::SUBSCRIPTION_TOPIC.of(name)).map(str::to_owned),
            values.find(keys::SUBSCRIPTION_RECORD_BYTES.of(name)),
        ),
    };

    let contracts = values.find(keys::SUBSCRIPTION_CONTRACTS.of(name));
    let start = values.find(keys::SUBSCRIPTION_START.of(name));
    let [login, dead_letter_login] =
        login::tables_of(name).map(|table| LoginTable::of(values, &table));
    Subscription {
        consumer: ConsumerId::parse(name).expect(VALIDATED),
        destination: destination.unwrap_or("external").to_owned(),
        topic: topic.expect(VALIDATED),
        record_bytes: record_bytes.map_or(Configuration::RECORD_BYTES, narrow),
        contracts: contracts
            .map_or_else(|| vec![contracts::Subscription::ANY.to_owned()], <[_]>::to_vec),
        delivery: super::Delivery::of(values, name),
        dead_letter_topic: values
            .find(keys::SUBSCRIPTION_DEAD_LETTER_TOPIC.of(name))
            .map(str::to_owned),
        dead_letter_declared: super::topics::declared(
            values,
            &format!("subscriptions.{name}.dead-letter-declared"),
        ),
        is_external: values.find(keys::SUBSCRIPTION_TOPIC.of(name)).is_some(),
        group_prefix: values.find(keys::SUBSCRIPTION_GROUP_PREFIX.of(name)).map(str::to_owned),
        start: start.map(|start| start.parse().expect(VALIDATED)),
        wants_all_shards: values.is_written(keys::SUBSCRIPTION_SHARDS.of(name)),
        webhook: WebhookSettings::of(values, name),
        mapping: super::mapping::of(values, name),
        forwarded_headers: values.list(keys::SUBSCRIPTION_FORWARD_HEADERS.of(name)).to_vec(),
        login,
        dead_letter_login,
    }
}

/// Records every error in the profile's subscriptions.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    for name in values.subscriptions() {
        if let Err(error) = ConsumerId::parse(name) {
            validation.reject(keys::SUBSCRIPTION_DESTINATION.of(name), error);
        }
        super::webhook::check_delivery(validation, name);
        if values.is_written(keys::SUBSCRIPTION_TOPIC.of(name)) {
            check_topic(validation, name);
        } else {
            check_destination(validation, name);
        }
    }

    for (name, start) in values.each(keys::SUBSCRIPTION_START) {
        if let Err(error) = start.parse::<Start>() {
            validation.reject(keys::SUBSCRIPTION_START.of(name), error);
        }
    }

    for (name, url) in values.each(keys::SUBSCRIPTION_URL) {
        let key = keys::SUBSCRIPTION_URL.of(name);
        if !url.starts_with("https://") && !url.starts_with("http://") {
            validation.reject(
                key,
                "must be an http or https URL, such as https://billing.internal/events",
            );
        } else if validation.is_production()
            && !url.starts_with("https://")
            && values.find(keys::SUBSCRIPTION_ALLOW_HTTP.of(name)) != Some("true")
        {
            validation.reject(key, "must be an https URL in production; behind a sidecar or service mesh, set `allow-http = true`");
        }
        check_tls(validation, name, url);
    }

    for (name, prefix) in values.each(keys::SUBSCRIPTION_GROUP_PREFIX) {
        if !prefix.bytes().all(is_topic_name_byte) || prefix.ends_with('.') {
            validation.reject(
                keys::SUBSCRIPTION_GROUP_PREFIX.of(name),
                "must be ASCII letters, digits, dots, underscores and hyphens, without a final dot",
            );
        }
    }
}

/// Whether Kafka allows a byte in a topic's name.
fn is_topic_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._-".contains(&byte)
}

fn check_tls(validation: &mut Validation<'_>, name: &str, url: &str) {
    let values = validation.values;
    let certificate = keys::SUBSCRIPTION_CERTIFICATE.of(name);
    let key = keys::SUBSCRIPTION_KEY.of(name);
    validation.require_together(
        [&certificate.to_string(), &key.to_string()],
        [values.is_written(certificate), values.is_written(key)],
    );

    for key in [keys::SUBSCRIPTION_CA.of(name), certificate] {
        if values.is_written(key) && url.starts_with("http://") {
            validation.reject(key, "needs an https `url`");
        }
    }
}

fn check_topic(validation: &mut Validation<'_>, name: &str) {
    let values = validation.values;
    let key = keys::SUBSCRIPTION_TOPIC.of(name);
    if values.is_written(keys::SUBSCRIPTION_DESTINATION.of(name)) {
        validation.reject(key, "not allowed with `destination`; remove one of them");
    } else if values.find(key).is_some_and(|topic| !topic.bytes().all(is_topic_name_byte)) {
        validation.reject(
            key,
            "must name one topic, in ASCII letters, digits, dots, underscores and hyphens",
        );
    }
}

fn check_destination(validation: &mut Validation<'_>, name: &str) {
    let values = validation.values;
    let key = keys::SUBSCRIPTION_DESTINATION.of(name);
    if !values.is_written(key) {
        validation.reject(key, "missing; set it to a destination of this profile, or set `topic` to read another service's topic");
    } else if values
        .find(key)
        .is_some_and(|destination| broker::topic(values, destination).is_none())
    {
        validation.reject(
            key,
            "unknown destination; use the NAME of a [destinations.NAME] table in this profile",
        );
    }

    let contracts = keys::SUBSCRIPTION_CONTRACTS.of(name);
    let record_bytes = keys::SUBSCRIPTION_RECORD_BYTES.of(name);
    if !values.is_written(contracts) {
        validation
            .reject(contracts, format!("missing; set it to {}", super::Kind::Contracts.allowed()));
    }
    if values.is_written(record_bytes) {
        validation.reject(record_bytes, "applies only with `topic`; set it on the destination");
    }
}
