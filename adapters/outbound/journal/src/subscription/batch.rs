//! Committed records in memory, as the writer wrote them.
//!
//! Invariant: the bytes are those between the two heads, and they were synced before the batch was
//! made.

use journal_core::{ChainHead, Sequence};
use std::sync::Arc;

use crate::record;
use crate::scan::Record;

/// The records of one commit. Clones share the bytes.
#[derive(Clone)]
pub(crate) struct Batch {
    /// The journal's head (its record count, end offset and checksum) before these records.
    pub(crate) before: ChainHead,
    /// Its head after them.
    pub(crate) after: ChainHead,
    pub(crate) bytes: Arc<Vec<u8>>,
}

impl Batch {
    /// Iterates over the records without rehashing them, because they come straight from the
    /// encoder. Yields `None` for bytes that the encoder cannot have written.
    pub(super) fn iter(&self) -> impl Iterator<Item = Option<Record<'_>>> {
        let mut rest = &self.bytes[..];
        let mut offset = self.before.end_offset();
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let Ok(Some(length)) = record::framed_len(rest, record::Input::Ended) else {
                rest = &[];
                return Some(None);
            };

            let (record, behind) = rest.split_at(length);
            rest = behind;
            let at = offset;
            offset += length as u64;
            Some(parse_record(record, at))
        })
    }
}

fn parse_record(record: &[u8], offset: u64) -> Option<Record<'_>> {
    let parsed = record::parse(record).ok()?;
    Some(Record {
        sequence: Sequence::new(parsed.link.sequence).ok()?,
        offset,
        event_type: parsed.event_type,
        event_version: parsed.event_version,
        payload: parsed.payload,
    })
}
