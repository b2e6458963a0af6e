//! Destinations that name a JetStream stream and subject instead of a Kafka topic.
//!
//! Invariant: a profile's destinations are all on Kafka or all on JetStream, and it sets no key
//! that its broker ignores.

use super::read::{Problem, Setting};
use super::value::Value;
use super::values::{Validation, Values};
use super::{Environment, Profile, keys};
use domain_core::topic::StreamSubject;
use nats_core::subject::{MOST_TOKENS, is_token};
use outbound_messaging_nats::jetstream::{Binding, Bindings};
use std::collections::BTreeSet;

/// The keys of `[nats]` that describe the connection. The others configure the separate feature
/// of request and reply operations.
pub(super) const CONNECTION_KEYS: [&str; 11] = [
    keys::NATS_SERVERS.name,
    keys::NATS_CREDENTIALS_FILE.name,
    keys::NATS_NKEY_FILE.name,
    keys::NATS_USER.name,
    keys::NATS_PASSWORD.name,
    keys::NATS_CA_FILE.name,
    keys::NATS_CERTIFICATE_FILE.name,
    keys::NATS_KEY_FILE.name,
    keys::NATS_TLS_FIRST.name,
    keys::NATS_DOMAIN.name,
    keys::NATS_INBOX_PREFIX.name,
];

/// The keys of a destination that apply to a stream.
const DESTINATION_KEYS: [&str; 9] = [
    "stream",
    "headers",
    "subject",
    "shared-topic",
    "format",
    "record-bytes",
    "unvalidated-payloads",
    "minimum-replication-factor",
    "minimum-retention",
];

/// nats-server's default `max_payload`, which is 12 bytes below Kafka's default limit.
const DEFAULT_RECORD_BYTES: u64 = 1 << 20;

impl Profile {
    /// Each destination's stream and subject, with the requirements on that stream.
    pub(crate) fn stream_bindings(&self) -> Bindings {
        let bindings = self.destinations.iter().filter_map(|destination| {
            let target = StreamSubject::parse(&destination.topic)?;
            let binding = Binding {
                stream: target.stream.to_owned(),
                subject: target.subject.to_owned(),
                message_bytes: destination.record_bytes as usize,
                minimum_retention: destination.minimum_retention,
                minimum_replicas: destination.minimum_replicas,
                advised_replicas: match self.environment {
                    Environment::Production => 3,
                    Environment::Development => 1,
                },
            };
            Some((destination.id.clone(), binding))
        });
        bindings.collect()
    }

    /// The concatenated contents of the files that a connection does not read again by itself, so
    /// that a change can be detected. It reads the credential files again only after a refusal, and
    /// never the TLS files that were preloaded.
    pub(crate) fn nats_credentials(&self) -> Vec<u8> {
        let tls = self.nats.read().ok().and_then(|settings| settings.preloaded_tls_files());
        let tls_texts = tls.unwrap_or_default().into_iter().flatten();
        self.nats
            .credential_files()
            .flat_map(|path| library_input::CREDENTIALS.read(path).unwrap_or_default())
            .chain(tls_texts.flat_map(String::into_bytes))
            .collect()
    }
}

/// The destinations that have a `stream` or a `subject`, even an invalid one.
pub(super) fn destinations(values: Values<'_>) -> BTreeSet<&str> {
    // A setting has a line only if the file sets it. `entry_in` gives the NAME of
    // `destinations.NAME.KEY`.
    let written = values.0.all().iter().filter(|setting| setting.line.is_some());
    written
        .filter_map(|setting| {
            let stream = keys::DESTINATION_STREAM.entry_in(&setting.name);
            stream.or_else(|| keys::DESTINATION_SUBJECT.entry_in(&setting.name))
        })
        .collect()
}

/// For JetStream destinations, drops the errors about missing Kafka keys and lowers the default
/// record size.
pub(super) fn replace_kafka_defaults(settings: &mut Vec<Setting>, problems: &mut Vec<Problem>) {
    let streams: BTreeSet<String> =
        destinations(Values(&*settings)).into_iter().map(str::to_owned).collect();
    let is_stream = |name: Option<&str>| name.is_some_and(|name| streams.contains(name));

    // A missing key's problem has no line, and neither has a setting at its default.
    problems.retain(|problem| {
        let is_replaced = is_stream(keys::DESTINATION_TOPIC.entry_in(&problem.key))
            || keys::KAFKA_BROKERS.matches(&problem.key) && !streams.is_empty();
        problem.line.is_some() || !is_replaced
    });

    for setting in settings.iter_mut().filter(|setting| setting.line.is_none()) {
        if is_stream(keys::DESTINATION_RECORD_BYTES.entry_in(&setting.name)) {
            setting.value = Some(Value::Count(DEFAULT_RECORD_BYTES));
        }
    }
}

/// Validates the JetStream destinations, and rejects everything beside them that needs Kafka.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let streams = destinations(values);
    let Some(first) = streams.first() else {
        return;
    };

    for name in &streams {
        check_destination(validation, name);
    }

    for (name, _) in values.each(keys::DESTINATION_TOPIC) {
        if !streams.contains(name) {
            validation.reject(
                keys::DESTINATION_TOPIC.of(name),
                format!(
                    "a relay connects to one broker, \
                     and destination {first} is a JetStream stream; move one of them \
                     to a second profile with the same database"
                ),
            );
        }
    }

    for (name, destination) in values.each(keys::SUBSCRIPTION_DESTINATION) {
        if streams.contains(destination) {
            validation.reject(
                keys::SUBSCRIPTION_DESTINATION.of(name),
                format!(
                    "subscriptions need a Kafka topic, but destination {destination} is a \
                     JetStream stream; read it with a NATS consumer"
                ),
            );
        }
    }

    for (name, _) in values.each(keys::SUBSCRIPTION_TOPIC) {
        validation.reject(keys::SUBSCRIPTION_TOPIC.of(name), format!("needs Kafka, but destination {first} is a JetStream stream; move the subscription to a second profile"));
    }

    for (table, reason) in [("cdc", "CDC needs Kafka topics"), ("kafka", "[kafka] is unused")] {
        if let Some((_, setting)) = values.written_in(table).next() {
            validation.reject(
                &setting.name,
                format!(
                    "{reason}, because destination {first} is a JetStream stream; \
                         remove the [{table}] table"
                ),
            );
        }
    }
}

fn check_destination(validation: &mut Validation<'_>, name: &str) {
    let values = validation.values;
    let stream = keys::DESTINATION_STREAM.of(name);
    let subject = keys::DESTINATION_SUBJECT.of(name);
    validation.require_together(
        [&stream.to_string(), &subject.to_string()],
        [values.is_written(stream), values.is_written(subject)],
    );

    if values.find(stream).is_some_and(|stream| !is_token(stream)) {
        validation
            .reject(stream, "may contain only ASCII letters, digits, underscores and hyphens");
    }

    let is_literal =
        |text: &str| text.split('.').all(is_token) && text.split('.').count() <= MOST_TOKENS;
    if values.find(subject).is_some_and(|text| !is_literal(text)) {
        validation.reject(
            subject,
            format!(
                "must be 1 to {MOST_TOKENS} dot-separated tokens of ASCII letters, digits, \
                 underscores and hyphens, without wildcards, such as shop.events"
            ),
        );
    }

    let format = keys::DESTINATION_FORMAT.of(name);
    if values.find(format).is_some_and(|format| format != "envelope") {
        validation.reject(
            format,
            "must be \"envelope\" for a JetStream stream; the other formats need a Kafka topic",
        );
    }

    for (key, setting) in values.written_in(&format!("destinations.{name}")) {
        if !DESTINATION_KEYS.contains(&key) {
            validation.reject(
                &setting.name,
                "applies only to Kafka, and this destination is a JetStream stream; remove it",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &str = "[destinations.shop]\nstream = 'SHOP'\nsubject = 'shop.events'\n";

    fn parse(environment: &str, tables: &str) -> Result<Profile, String> {
        let text = format!(
            "environment = '{environment}'\ndatabase = 'secret://env/URL'\n\
             nats.servers = ['tls://nats.invalid:4222']\n{tables}"
        );
        crate::config::parse(&text, "countersign.toml".as_ref()).map_err(|problems| {
            let lines: Vec<_> = problems.iter().map(ToString::to_string).collect();
            lines.join("\n")
        })
    }

    #[test]
    fn a_profile_with_streams_needs_no_kafka() {
        let role =
            "[operators.roles.support]\npermissions = ['outbox:read']\ndestinations = ['shop']";
        for environment in ["development", "production"] {
            let profile = parse(environment, &format!("{STREAM}{role}")).unwrap();
            assert_eq!(profile.broker(), application_core::BrokerKind::JetStream);
            assert_eq!(profile.destinations[0].topic, "SHOP/shop.events");
            assert_eq!(profile.destinations[0].record_bytes, 1 << 20);
            let tuple = crate::release::cards::Tuple::of(&profile);
            assert_eq!(tuple.tuple_id, format!("jetstream-{environment}.v1"));
            let refusal = profile.require_kafka("adoption").unwrap_err().to_string();
            assert!(refusal.starts_with("adoption needs Kafka"), "{refusal}");
        }
    }

    #[test]
    fn names_each_mistake_and_each_feature_that_needs_kafka() {
        let subscription = "[subscriptions.billing]\ndestination = 'shop'\ncontracts = ['shop.order.placed']\n\
                            url = 'https://billing.invalid'\nsecret = 'secret://env/SECRET'";
        let with = |more: &str| format!("{STREAM}{more}");

        for (tables, expected) in [
            (
                with(subscription),
                "subscriptions.billing.destination: subscriptions need a Kafka topic",
            ),
            (
                with("[cdc]\nconnect-url = 'https://connect.invalid'"),
                "cdc.connect-url: CDC needs Kafka",
            ),
            (with("[kafka]\nbrokers = ['kafka.invalid:9092']"), "kafka.brokers: [kafka] is unused"),
            (
                with("[destinations.mail]\ntopic = 'mail'"),
                "destinations.mail.topic: a relay connects to one broker",
            ),
            (with("topic = 'shop'"), "destinations.shop.topic: applies only to Kafka"),
            (with("key = 'aggregate-id'"), "destinations.shop.key: applies only to Kafka"),
            (with("format = 'payload'"), "destinations.shop.format: must be \"envelope\""),
            (
                with(&STREAM.replace(".shop]", ".twin]")),
                "destinations.twin.subject: another destination",
            ),
            (STREAM.replace("shop.events", "shop.*"), "destinations.shop.subject: must be 1 to 16"),
            (STREAM.replace("SHOP", "A.B"), "destinations.shop.stream: may contain only"),
            (STREAM.replace("stream = 'SHOP'", ""), "destinations.shop.stream: missing"),
            (format!("nats.peer = 'ada'\n{STREAM}"), "nats.bundle: missing"),
        ] {
            let message = parse("production", &tables).unwrap_err();
            assert!(message.starts_with(expected) && !message.contains('\n'), "{message}");
        }
    }
}
