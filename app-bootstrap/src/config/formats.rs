//! The settings that shape each destination's records.

use super::keys;
use super::values::Validation;
use super::values::Values;
use application_core::catalog::registry::SubjectStrategy;
use application_core::wire::{Format, HeaderSet, KeySource};
use domain_core::lane::Partitioner;
use std::collections::BTreeMap;

/// How a destination's records are written. `None` stands for a key that the profile omits.
#[derive(Debug, Clone)]
pub struct Records {
    pub format: Option<Format>,
    pub key: Option<KeySource>,
    pub partitioner: Option<Partitioner>,
    /// The source of each declared header, by its name.
    pub headers: BTreeMap<String, String>,
    /// How a registry format names its subjects.
    pub subjects: SubjectStrategy,
}

impl Records {
    pub(super) fn of(values: Values<'_>, name: &str) -> Self {
        Self {
            format: values.find(keys::DESTINATION_FORMAT.of(name)).and_then(Format::from_name),
            key: values.find(keys::DESTINATION_KEY.of(name)).and_then(KeySource::from_name),
            partitioner: values
                .find(keys::DESTINATION_PARTITIONER.of(name))
                .and_then(Partitioner::from_name),
            headers: declarations(values.list(keys::DESTINATION_HEADERS.of(name))),
            subjects: match values.find(keys::DESTINATION_SUBJECTS.of(name)) {
                Some("record") => SubjectStrategy::Record,
                Some("topic-record") => SubjectStrategy::TopicRecord,
                _ => SubjectStrategy::Topic,
            },
        }
    }
}

/// The value of a `headers` key, by header name.
pub(super) fn declarations(entries: &[String]) -> BTreeMap<String, String> {
    let pairs = entries.iter().filter_map(|entry| entry.split_once(':'));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Rejects settings of a destination that contradict each other.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let is_record = |name: &str| values.find(keys::DESTINATION_FORMAT.of(name)) == Some("record");
    for (name, partitioner) in values.each(keys::DESTINATION_PARTITIONER) {
        if partitioner != "murmur2"
            && !is_record(name)
            && values.find(keys::DESTINATION_KEY.of(name)) != Some("aggregate-id")
        {
            validation.reject(
                keys::DESTINATION_PARTITIONER.of(name),
                "needs key = \"aggregate-id\" or format = \"record\"",
            );
        }
    }

    for (name, headers) in values.each(keys::DESTINATION_HEADERS) {
        let key = keys::DESTINATION_HEADERS.of(name);
        if is_record(name) {
            validation.reject(key, "not allowed with format = \"record\", which takes the headers from the payload; remove it");
        } else if let Err(error) = HeaderSet::parse(&declarations(headers)) {
            validation.reject(key, error);
        }
    }

    for (name, _) in values.each(keys::DESTINATION_KEY) {
        if is_record(name) {
            validation.reject(
                keys::DESTINATION_KEY.of(name),
                "not allowed with format = \"record\", \
                 which takes the key from the payload; remove it",
            );
        }
    }

    for (name, policy) in values.each(keys::DESTINATION_CLEANUP_POLICY) {
        if policy != "delete"
            && values.find(keys::DESTINATION_COMPACTION.of(name)) != Some("allowed")
        {
            validation.reject(
                keys::DESTINATION_CLEANUP_POLICY.of(name),
                "must be \"delete\" unless the destination has compaction = \"allowed\"",
            );
        }
    }
}
