//! The settings that shape each destination's records.

use super::values::Validation;
use super::{Profile, keys};
use application_core::history::reconcile::Setting;
use application_core::wire::{DestinationFormat, DestinationOptions, Format, HeaderSet, KeySource};
use domain_core::lane::Partitioner;
use std::collections::BTreeMap;

impl Profile {
    /// The format and key that `contracts publish` sets for a destination.
    pub fn destination_format(&self, destination: &str) -> DestinationFormat {
        let format =
            self.find(keys::DESTINATION_FORMAT.of(destination)).and_then(Format::from_name);
        let key = self.find(keys::DESTINATION_KEY.of(destination)).and_then(KeySource::from_name);
        DestinationFormat { format: format.unwrap_or_default(), key: key.unwrap_or_default() }
    }

    /// The other settings that `contracts publish` stores, by destination.
    pub(crate) fn destination_options(&self) -> BTreeMap<String, DestinationOptions> {
        let entry = |name: &str| {
            let options = DestinationOptions {
                partitioner: self.partitioner(name),
                headers: declarations(
                    self.find(keys::DESTINATION_HEADERS.of(name)).unwrap_or_default(),
                ),
                normalizes_request_ids: self.find(keys::REQUEST_IDS) == Some("normalize"),
                ..DestinationOptions::default()
            };
            (name.to_owned(), options)
        };
        self.destinations.iter().map(|destination| entry(destination.id.as_str())).collect()
    }

    pub(crate) fn partitioner(&self, destination: &str) -> Partitioner {
        let name = self.find(keys::DESTINATION_PARTITIONER.of(destination));
        name.and_then(Partitioner::from_name).unwrap_or_default()
    }

    /// Whether the profile states a destination's setting, instead of leaving it at its default.
    pub(crate) fn sets(&self, destination: &str, setting: Setting) -> bool {
        let key = match setting {
            Setting::Format => keys::DESTINATION_FORMAT,
            Setting::Key => keys::DESTINATION_KEY,
            Setting::Partitioner => keys::DESTINATION_PARTITIONER,
        };
        self.find(key.of(destination)).is_some()
    }

    /// Whether a destination may have a compacted topic and tombstone contracts.
    pub fn allows_compaction(&self, destination: &str) -> bool {
        self.find(keys::DESTINATION_COMPACTION.of(destination)) == Some("allowed")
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
