//! Encodes a journal record in Polymorph Data Encoding (`pde`), and chains it to the previous
//! record, the *head*. Its fields are its checksum, the head's checksum, the sequence, the event
//! type, the version and the payload.
//!
//! Invariant: the first field, the checksum, is filled in last, with the hash of the other five
//! exactly as encoded.

use journal_core::{ChainHead, Sequence};
use std::mem;

use domain_core::hashing::Sha256Digest;

use super::{EventType, EventVersion, HEADER_BYTES, MAX_RECORD_BYTES};
use crate::pde::{Ascii, Encoder, Integer, code};

/// Why a record was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotWritten {
    /// It would take more than [`MAX_RECORD_BYTES`] at the sequence it was about to get.
    Oversize { sequence: Sequence, size: usize },
    /// The sequence numbers are exhausted.
    Exhausted,
}

/// The sequence number and size of a record that fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fit {
    pub(crate) sequence: Sequence,
    /// The record's size in bytes, including its header.
    pub(crate) size: usize,
}

/// The encoded size of each of the two checksum fields.
const CHECKSUM_FIELD: usize = code::sized_len(Sha256Digest::LENGTH);

/// A record's size at a given sequence, including its header.
pub(crate) const fn encoded_len(
    sequence: Sequence,
    event_type_len: usize,
    version: u32,
    payload_len: usize,
) -> usize {
    HEADER_BYTES
        + 2 * CHECKSUM_FIELD
        + code::int_len(sequence.value())
        + code::sized_len(event_type_len)
        + code::int_len(version as u64)
        + payload_len
}

/// A record's size at the largest sequence.
pub(crate) const fn worst_encoded_len(
    event_type_len: usize,
    version: u32,
    payload_len: usize,
) -> usize {
    encoded_len(Sequence::LAST, event_type_len, version, payload_len)
}

/// The sequence and size of the record that would follow `head`, or why it cannot be appended.
pub(crate) fn fit(
    head: &ChainHead,
    event_type: &EventType,
    version: EventVersion,
    payload_len: usize,
) -> Result<Fit, NotWritten> {
    let sequence = head.next_sequence().ok_or(NotWritten::Exhausted)?;
    let name_len = event_type.as_str().len();
    let size = encoded_len(sequence, name_len, version.value(), payload_len);
    if size > MAX_RECORD_BYTES {
        return Err(NotWritten::Oversize { sequence, size });
    }
    Ok(Fit { sequence, size })
}

/// Appends to `batch` the record that follows `head`; returns its sequence and the head after it.
///
/// `payload_len` is the payload's real length.
/// The bytes of an oversized payload may have been dropped.
pub(crate) fn write(
    batch: &mut Vec<u8>,
    head: &ChainHead,
    event_type: &EventType,
    version: EventVersion,
    payload: &[u8],
    payload_len: usize,
) -> Result<(Sequence, ChainHead), NotWritten> {
    let Fit { sequence, size } = fit(head, event_type, version, payload_len)?;
    // The size is bounded, so two length bytes hold it.
    let [low, high, ..] = (size - HEADER_BYTES).to_le_bytes();
    batch.extend_from_slice(&[code::OBJECT_TWO_LENGTH_BYTES, low, high]);

    let mut fields = Encoder::behind(mem::take(batch));
    // A placeholder for the checksum, which covers everything after it.
    fields.bytes(Some(Sha256Digest::OF_NOTHING.as_bytes()));
    let covered_from = fields.as_bytes().len();
    fields
        .bytes(Some(head.checksum().as_bytes()))
        .integer(Some(Integer::from(sequence.value())))
        .ascii(Ascii::new(event_type.as_str()))
        .integer(Some(Integer::from(u64::from(version.value()))));
    *batch = fields.into_bytes();
    batch.extend_from_slice(payload);

    // `seal` hashes the covered bytes, and returns the head that has this checksum.
    let after =
        head.seal(&batch[covered_from..], size as u64).map_err(|_| NotWritten::Exhausted)?;
    batch[covered_from - Sha256Digest::LENGTH..covered_from]
        .copy_from_slice(after.checksum().as_bytes());
    Ok((sequence, after))
}
