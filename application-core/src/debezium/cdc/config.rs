//! Generates the properties of the Debezium connector that publishes the outbox, and compares them
//! with the live ones.
//!
//! Invariant: a deployment can add credentials, TLS and batching settings, but cannot change what
//! is published.

use super::Settings;
use crate::debezium::ports::cdc::ExpectedConfig;
use crate::debezium::ports::connect::ConnectorConfig;
use domain_core::cdc::ConnectorRole;

pub(super) const CONNECTOR_CLASS: &str = "io.debezium.connector.postgresql.PostgresConnector";
/// The prefix of the logical decoding messages with which heartbeats advance the slot.
pub(super) const MESSAGE_PREFIX: &str = "countersign";
const REGEX_ROUTER: &str = "org.apache.kafka.connect.transforms.RegexRouter";

/// The producer's buffer holds two of the largest records, and at least this much.
const MIN_BUFFER_BYTES: u64 = 64 << 20;

/// The properties that a deployment may add. A trailing `*` matches any suffix.
pub const EXTRA_PROPERTIES: [&str; 15] = [
    "database.hostname",
    "database.port",
    "database.dbname",
    "database.user",
    "database.password",
    "database.ssl*",
    "max.batch.size",
    "max.queue.size",
    "producer.override.security.protocol",
    "producer.override.bootstrap.servers",
    "producer.override.sasl.*",
    "producer.override.ssl.*",
    "producer.override.linger.ms",
    "producer.override.batch.size",
    "producer.override.compression.type",
];

/// Added properties that are stored and verified by value. All others may be secret.
const PUBLIC_PROPERTIES: [&str; 6] = [
    "database.hostname",
    "database.port",
    "database.dbname",
    "database.user",
    "database.sslmode",
    "producer.override.security.protocol",
];

/// The properties that every connector has, and that a deployment cannot override.
#[rustfmt::skip]
const PINNED: &[(&str, &str)] = &[
    ("connector.class", CONNECTOR_CLASS),
    ("tasks.max", "1"),
    ("plugin.name", "pgoutput"),
    ("publication.autocreate.mode", "disabled"),
    ("slot.drop.on.stop", "false"),
    ("snapshot.mode", "no_data"),
    ("table.include.list", r"countersign\.outbox_event"),
    ("binary.handling.mode", "bytes"),
    ("skipped.operations", "t"),
    ("tombstones.on.delete", "false"),
    ("errors.tolerance", "none"),
    ("extended.headers.enabled", "false"),
    ("poll.interval.ms", "50"),
    ("max.queue.size.in.bytes", "67108864"),
    // The slot follows Connect's committed offset and nothing else, so a slot that is ahead reveals
    // a gap.
    ("lsn.flush.mode", "connector"),
    ("offset.mismatch.strategy", "trust_offset"),
    ("heartbeat.interval.ms", "1000"),
    ("status.update.interval.ms", "1000"),
    ("message.prefix.exclude.list", ".*"),
    ("key.converter", "org.apache.kafka.connect.storage.StringConverter"),
    ("header.converter", "org.apache.kafka.connect.storage.SimpleHeaderConverter"),
    ("value.converter", "io.debezium.converters.BinaryDataConverter"),
    ("value.converter.delegate.converter.type", "org.apache.kafka.connect.json.JsonConverter"),
    ("value.converter.delegate.converter.type.schemas.enable", "false"),
    ("predicates", "events"),
    ("predicates.events.type", "org.apache.kafka.connect.transforms.predicates.TopicNameMatches"),
    ("transforms.outbox.type", "io.debezium.transforms.outbox.EventRouter"),
    ("transforms.outbox.predicate", "events"),
    ("transforms.outbox.table.op.invalid.behavior", "fatal"),
    ("transforms.outbox.table.expand.json.payload", "false"),
    ("transforms.outbox.table.field.event.id", "event_id"),
    ("transforms.outbox.table.field.event.key", "partition_key_text"),
    ("transforms.outbox.table.field.event.payload", "envelope_bytes"),
    ("transforms.outbox.table.field.event.timestamp", "cdc_timestamp"),
    ("transforms.outbox.table.fields.additional.placement",
     "contract_id:header:contract-id,payload_version:header:payload-version,traceparent:header,tracestate:header"),
    ("transforms.outbox.route.by.field", "cdc_destination"),
    // A colon is illegal in a topic name, so a destination without a route fails the task.
    ("transforms.outbox.route.topic.replacement", "unrouted:${routedByValue}"),
    ("producer.override.acks", "all"),
    ("producer.override.enable.idempotence", "true"),
    ("producer.override.max.in.flight.requests.per.connection", "5"),
    ("producer.override.request.timeout.ms", "30000"),
    ("producer.override.delivery.timeout.ms", "120000"),
    ("producer.override.max.block.ms", "60000"),
];

/// Whether a deployment may add this property.
pub fn is_extra_property(key: &str) -> bool {
    let matches = |pattern: &&str| match pattern.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix),
        None => key == *pattern,
    };
    EXTRA_PROPERTIES.iter().any(matches)
}

/// A connector's properties, and the same without secrets. `source` has the deployment's additions,
/// and `routes` has each destination with its topic. A shadow (trial) connector ignores the routes.
pub(super) fn generate(
    settings: &Settings,
    source: &ConnectorConfig,
    role: ConnectorRole,
    name: &str,
    routes: &[(String, String)],
) -> (ConnectorConfig, ExpectedConfig) {
    let mut config: ConnectorConfig = PINNED.iter().copied().collect();
    let mut set = |key: &str, value: &str| config.0.insert(key.to_owned(), value.to_owned());
    for key in ["name", "topic.prefix", "slot.name", "publication.name"] {
        set(key, name);
    }

    set("predicates.events.pattern", &format!(r"{name}\.countersign\.outbox_event"));
    // PostgreSQL does not stream transactions that miss the publication, so an idle outbox would
    // retain WAL.
    set(
        "heartbeat.action.query",
        &format!("SELECT pg_logical_emit_message(true, '{MESSAGE_PREFIX}', '')"),
    );

    let request_bytes = u64::from(settings.record_bytes);
    set("producer.override.max.request.size", &request_bytes.to_string());
    set("producer.override.buffer.memory", &(request_bytes * 2).max(MIN_BUFFER_BYTES).to_string());

    // The event router names the topic `unrouted:DESTINATION`. One `RegexRouter` for each pair of
    // expression and topic then renames it.
    let route = |(destination, topic): &(String, String)| {
        (format!(r"unrouted:\Q{destination}\E"), topic.clone())
    };
    let mut routers: Vec<_> = match role {
        ConnectorRole::Production => routes.iter().map(route).collect(),
        ConnectorRole::Shadow => vec![("unrouted:.*".to_owned(), settings.shadow_topic.clone())],
    };
    routers.push((format!(r"__debezium-heartbeat\.{name}"), settings.heartbeat_topic.clone()));

    let mut transforms = "outbox".to_owned();
    for (index, (regex, topic)) in routers.iter().enumerate() {
        transforms += &format!(",route{index}");
        set(&format!("transforms.route{index}.type"), REGEX_ROUTER);
        set(&format!("transforms.route{index}.regex"), regex);
        set(&format!("transforms.route{index}.replacement"), topic);
    }
    set("transforms", &transforms);

    // The deployment's additions never replace a generated property. A secret's value is left out
    // of `expected`, which the database stores.
    let pinned = config.0.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
    let mut expected: ExpectedConfig = pinned.collect();
    for (key, value) in &source.0 {
        if !expected.contains_key(key) {
            let public = PUBLIC_PROPERTIES.contains(&key.as_str());
            expected.insert(key.clone(), public.then(|| value.clone()));
            config.0.insert(key.clone(), value.clone());
        }
    }
    (config, expected)
}

/// The keys that are missing, changed or added. A secret is expected as `None`, which matches any
/// value.
pub(super) fn differences<'a>(
    expected: &'a ExpectedConfig,
    live: &'a ConnectorConfig,
) -> Vec<&'a str> {
    let changed = expected.iter().filter(|(key, wanted)| match live.get(key) {
        Some(found) => wanted.as_ref().is_some_and(|wanted| wanted != found),
        None => true,
    });
    let added = live.0.keys().filter(|key| !expected.contains_key(*key));
    changed.map(|(key, _)| key).chain(added).map(String::as_str).collect()
}
