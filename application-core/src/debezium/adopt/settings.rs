//! Reads a Debezium connector's properties for the plan by which the relay replaces it (adopts its
//! table). It tracks which have been read, and rates the rest as harmless, notable or blocking.
//!
//! Invariant: every property is used, known to leave the records alone, or named in a remark. Its
//! value is never quoted, because it may be a secret.

use crate::debezium::ports::connect::ConnectorConfig;
use serde::Serialize;
use std::collections::BTreeMap;

/// The properties that have not been read yet, and the remarks so far.
pub struct Settings {
    unread: BTreeMap<String, String>,
    remarks: Vec<Remark>,
}

/// A difference between the connector and the adopted table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Remark {
    /// The connector property.
    pub setting: String,
    /// Whether consumers would get other records, so that the plan is refused.
    pub blocking: bool,
    /// A description of the difference.
    pub text: String,
}

/// Properties that do not affect the records. A trailing dot makes it a prefix.
const HARMLESS: &str = "name tasks.max tasks.max.enforce config.action.reload database. driver. slot. publication. \
    snapshot. incremental. signal. notification. retriable. poll.interval.ms max.batch.size max.queue.size \
    max.queue.size.in.bytes status.update.interval.ms xmin.fetch.interval.ms flush.lsn.source lsn.flush. offset. offsets. \
    schema.history. schema.exclude.list schema.refresh.mode table.exclude.list include.schema.changes tombstones.on.delete \
    skipped.operations message.key.columns replica.identity.autoset.values custom.metric.tags include.unknown.datatypes \
    decimal.handling.mode hstore.handling.mode interval.handling.mode unavailable.value.placeholder \
    event.processing.failure.handling.mode extended.headers.enabled topic.heartbeat. predicates predicates. \
    transaction.boundary errors. producer.override. admin.override. connector.plugin.version publish.via.partition.root \
    schema.include.list table.whitelist table.blacklist schema.whitelist schema.blacklist message.prefix. \
    table.ignore.builtin config.providers config.providers. connection.validation.timeout.ms custom.sanitize.pattern \
    executor.shutdown.timeout.ms guardrail. legacy.snapshot. memory.management. openlineage. query.fetch.size \
    sourceinfo.struct.maker statistics.metrics.enabled streaming.delay.ms transaction.metadata.factory read.only \
    transaction.boundary. internal.log.position.check.enable skip.messages.without.change topic.transaction";

/// Properties that Debezium or Kafka Connect reads, and that can change the records. With
/// [`HARMLESS`] and the translated ones, they cover `PostgresConnectorConfig.ALL_FIELDS` of
/// Debezium 3.6.
const UNSUPPORTED: &str = "column. converters post.processors datatype.propagate. include.schema.comments \
    topic.naming.strategy topic.delimiter field.name.adjustment.mode sanitize.field.names key.converter. value.converter. \
    header.converter.";

/// The remark on a setting that needs its own explanation.
struct Verdict {
    /// Its name or, if this ends with a dot, the start of the names that it covers.
    setting: &'static str,
    /// Whether it prevents the adoption.
    blocking: bool,
    text: &'static str,
}

const VERDICTS: [Verdict; 8] = [
    Verdict {
        setting: "producer.override.partitioner.",
        blocking: true,
        text: "records are partitioned by the murmur2 hash of their key; if --partitioner offers the same rule, pass it with --ignore",
    },
    Verdict {
        setting: "producer.override.interceptor.",
        blocking: true,
        text: "producer interceptors are not run",
    },
    Verdict {
        setting: "producer.override.compression.type",
        blocking: false,
        text: "set kafka.compression in the profile instead",
    },
    Verdict {
        setting: "producer.override.max.request.size",
        blocking: false,
        text: "set record-bytes on the destinations in the profile instead",
    },
    Verdict {
        setting: "errors.tolerance",
        blocking: false,
        text: "a row that cannot be published is quarantined, never skipped",
    },
    Verdict {
        setting: "exactly.once.support",
        blocking: false,
        text: "the relay delivers at least once, without Kafka transactions",
    },
    Verdict {
        setting: "heartbeat.",
        blocking: false,
        text: "no heartbeats are published, and there is no slot that needs them",
    },
    Verdict {
        setting: "topic.creation.",
        blocking: false,
        text: "the relay creates no topics; create a new route's topic and add it with --topic",
    },
];

impl Remark {
    pub(super) fn blocking(setting: &str, text: impl Into<String>) -> Self {
        Self { setting: setting.to_owned(), blocking: true, text: text.into() }
    }

    pub(super) fn unresolved(setting: &str) -> Self {
        Self::blocking(
            setting,
            format!(
                "its config provider or variable has no value here; pass the Connect worker's value with --set {setting}=VALUE"
            ),
        )
    }
}

/// Whether a value has a placeholder, such as `${env:NAME}`.
/// In a replacement, `${name}` is a group of the expression.
pub(super) fn has_reference(key: &str, value: &str) -> bool {
    let mut references = value.split("${").skip(1).filter_map(|rest| rest.split_once('}'));
    references.any(|(name, _)| {
        !key.ends_with("route.topic.replacement")
            || !name.chars().all(|letter| letter.is_ascii_alphanumeric())
    })
}

impl Settings {
    /// Starts reading a configuration.
    pub fn new(config: ConnectorConfig) -> Self {
        Self { unread: config.0, remarks: Vec::new() }
    }

    /// Reads a property. An empty one counts as absent.
    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        let value = self.unread.remove(key)?.trim().to_owned();
        if has_reference(key, &value) {
            self.remarks.push(Remark::unresolved(key));
        }
        (!value.is_empty()).then_some(value)
    }

    pub(super) fn take_or(&mut self, key: &str, default: &str) -> String {
        self.take(key).unwrap_or_else(|| default.to_owned())
    }

    /// Whether a property has this value, in any case.
    pub(super) fn take_is(&mut self, key: &str, value: &str) -> bool {
        self.take(key).is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    /// Marks the properties with this prefix as read, and returns their keys.
    pub(super) fn take_all(&mut self, prefix: &str) -> Vec<String> {
        let keys = self.unread.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
        self.unread.retain(|key, _| !key.starts_with(prefix));
        keys
    }

    pub(super) fn block(&mut self, setting: &str, text: impl Into<String>) {
        self.remark(Remark::blocking(setting, text));
    }

    pub(super) fn note(&mut self, setting: &str, text: impl Into<String>) {
        self.remark(Remark { setting: setting.to_owned(), blocking: false, text: text.into() });
    }

    fn remark(&mut self, remark: Remark) {
        // Any other verdict would be about the placeholder's text.
        if self.remarks.contains(&Remark::unresolved(&remark.setting)) {
            return;
        }
        self.remarks.push(remark);
    }

    /// All remarks, including one for each unread property that may matter. A connector runs in
    /// spite of an unknown property, but without a connector it is a typing error.
    pub(super) fn finish(mut self, is_connector: bool) -> Vec<Remark> {
        for key in std::mem::take(&mut self.unread).into_keys() {
            let covers = |name: &str| key == name || name.ends_with('.') && key.starts_with(name);
            match VERDICTS.iter().find(|verdict| covers(verdict.setting)) {
                Some(verdict) if verdict.blocking => self.block(&key, verdict.text),
                Some(verdict) => self.note(&key, verdict.text),
                None if HARMLESS.split(' ').any(covers) => {}
                None if is_connector && !UNSUPPORTED.split(' ').any(covers) => {
                    self.note(&key, "Debezium 3.6 ignores this setting, and so does the plan");
                }
                None => self.block(&key, "this setting is not reproduced"),
            }
        }
        self.remarks
    }
}
