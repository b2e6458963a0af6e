//! A connector's properties, and the verdict on those that the translation does not use.
//!
//! Invariant: every property is used, known to leave the records alone, or named in a remark. Its value is never
//! quoted, because it may be a secret.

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
    /// What differs.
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
    transaction.boundary errors. producer.override. admin.override. connector.plugin.version";

/// Prefixes with their own verdict: whether it blocks, and the text.
const VERDICTS: [(&str, bool, &str); 8] = [
    (
        "producer.override.partitioner.",
        true,
        "records are always partitioned by the murmur2 hash of their key",
    ),
    (
        "producer.override.interceptor.",
        true,
        "producer interceptors are not run",
    ),
    (
        "producer.override.compression.type",
        false,
        "set kafka.compression in the profile instead",
    ),
    (
        "producer.override.max.request.size",
        false,
        "set record-bytes on the destinations in the profile instead",
    ),
    (
        "errors.tolerance",
        false,
        "a row that cannot be published is quarantined, never skipped",
    ),
    (
        "exactly.once.support",
        false,
        "the relay delivers at least once, without Kafka transactions",
    ),
    (
        "heartbeat.",
        false,
        "no heartbeats are published, and there is no slot that needs them",
    ),
    (
        "topic.creation.",
        false,
        "the relay creates no topics; create a new route's topic and add it with --topic",
    ),
];

impl Settings {
    /// Starts reading a configuration.
    pub fn new(config: ConnectorConfig) -> Self {
        Self {
            unread: config.0,
            remarks: Vec::new(),
        }
    }

    /// Reads a property. An empty one counts as absent.
    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        let value = self.unread.remove(key)?.trim().to_owned();
        (!value.is_empty()).then_some(value)
    }

    pub(super) fn take_or(&mut self, key: &str, default: &str) -> String {
        self.take(key).unwrap_or_else(|| default.to_owned())
    }

    /// Whether a property has this value, in any case.
    pub(super) fn take_is(&mut self, key: &str, value: &str) -> bool {
        self.take(key)
            .is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    pub(super) fn take_all(&mut self, prefix: &str) {
        self.unread.retain(|key, _| !key.starts_with(prefix));
    }

    pub(super) fn block(&mut self, setting: &str, text: impl Into<String>) {
        self.remark(setting, true, text);
    }

    pub(super) fn note(&mut self, setting: &str, text: impl Into<String>) {
        self.remark(setting, false, text);
    }

    fn remark(&mut self, setting: &str, blocking: bool, text: impl Into<String>) {
        self.remarks.push(Remark {
            setting: setting.to_owned(),
            blocking,
            text: text.into(),
        });
    }

    /// All remarks, including one for each unread property that may matter.
    pub(super) fn finish(mut self) -> Vec<Remark> {
        for key in std::mem::take(&mut self.unread).into_keys() {
            let covers = |name: &str| key == name || name.ends_with('.') && key.starts_with(name);
            match VERDICTS.iter().find(|(name, ..)| covers(name)) {
                Some((_, blocking, text)) => self.remark(&key, *blocking, *text),
                None if HARMLESS.split(' ').any(covers) => {}
                None => self.block(&key, "this setting is not reproduced"),
            }
        }
        self.remarks
    }
}
