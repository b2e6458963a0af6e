//! The records that a partition's new owner fetches again, although they need no further work.
//!
//! A busy key holds the committed offset back, so a restart or a rebalance fetches records that
//! were already dead-lettered, skipped or stored. Processing one again would undo that decision.
//!
//! Invariant: a record counts as decided only if both its offset and its content match, because a
//! truncated log can have another record at the same offset.

use super::record::Record;
use domain_core::hashing::Sha256Digest;
use std::collections::BTreeMap;

/// Identifies a record's content without keeping it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// See [`Record::sha256_of`].
    pub value_sha256: [u8; 32],
    /// `None` for a record without a key.
    pub key_sha256: Option<[u8; 32]>,
    /// The `id` header.
    pub event_id: Option<String>,
}

impl Fingerprint {
    /// Restores a stored fingerprint.
    pub fn new(
        value_sha256: [u8; 32],
        key_sha256: Option<[u8; 32]>,
        event_id: Option<String>,
    ) -> Self {
        Self { value_sha256, key_sha256, event_id }
    }

    /// Computes a record's fingerprint.
    pub fn of(record: &Record) -> Self {
        Self {
            value_sha256: *Record::sha256_of(&record.value).as_bytes(),
            key_sha256: record.key.as_deref().map(|key| *Sha256Digest::of(key).as_bytes()),
            event_id: record.headers.id.clone(),
        }
    }
}

/// One partition's dead-lettered, skipped and stored records, by offset.
#[derive(Debug, Default)]
pub struct Decisions(BTreeMap<i64, Fingerprint>);

impl Decisions {
    /// Whether this fetched record is one of them.
    pub fn contains(&self, record: &Record) -> bool {
        self.0.get(&record.offset).is_some_and(|known| *known == Fingerprint::of(record))
    }
}

impl FromIterator<(i64, Fingerprint)> for Decisions {
    fn from_iter<I: IntoIterator<Item = (i64, Fingerprint)>>(records: I) -> Self {
        Self(records.into_iter().collect())
    }
}
