//! The wire format, record key and compaction setting of each destination.

use super::values::Validation;
use super::{Profile, keys};
use application_core::wire::{DestinationFormat, Format, KeySource};

impl Profile {
    /// The format and key that `contracts publish` sets for a destination.
    pub fn destination_format(&self, destination: &str) -> DestinationFormat {
        let format = self
            .find(keys::DESTINATION_FORMAT.of(destination))
            .and_then(Format::from_name);
        let key = self
            .find(keys::DESTINATION_KEY.of(destination))
            .and_then(KeySource::from_name);
        DestinationFormat {
            format: format.unwrap_or_default(),
            key: key.unwrap_or_default(),
        }
    }

    /// Whether a destination may have a compacted topic and tombstone contracts.
    pub fn allows_compaction(&self, destination: &str) -> bool {
        self.find(keys::DESTINATION_COMPACTION.of(destination)) == Some("allowed")
    }
}

/// Rejects settings of a destination that contradict each other.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    for (name, _) in values.each(keys::DESTINATION_KEY) {
        if values.find(keys::DESTINATION_FORMAT.of(name)) == Some("record") {
            validation.reject(
                keys::DESTINATION_KEY.of(name),
                "not allowed with format = \"record\", which takes the key from the payload; remove it",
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
