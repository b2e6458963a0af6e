//! The self-contained form in which a consumer keeps a record whose value is not an envelope.
//!
//! Such a record has part of its meaning in its headers. Holds, retries and dead letters keep only
//! a [`Record`](crate::inbox::ports::Record)'s value, so the whole original is packed into that
//! value.
//!
//! Invariant: packing needs no configuration, so a held record can be retried after a subscription
//! is corrected. The layout is stored in `inbox_hold` and never changes.

use domain_core::hashing::Sha256Digest;

/// No JSON document starts with a NUL byte.
const MAGIC: &[u8] = b"\0countersign.captured.v1\0";
// The byte after `MAGIC`, which names the variant of `Content`.
const ENVELOPE_TAG: u8 = b'E';
const FOREIGN_TAG: u8 = b'F';
const MALFORMED_TAG: u8 = b'M';
/// The length that stands for a null.
const NULL: u32 = u32::MAX;

/// The header that a consumer adds to another producer's record: `TOPIC_ID/PARTITION/OFFSET`.
/// It stays with a dead letter.
pub const ORIGIN_HEADER: &str = "dead-letter-origin";

/// The last header of a stored record whose key was decoded.
/// It holds the aggregate id, where erasure finds it.
pub const DECODED_KEY_HEADER: &str = "countersign-decoded-key";

/// The full name of the value's type in its registry schema. It is empty if the type has no name.
pub const SCHEMA_TYPE_HEADER: &str = "countersign-schema-type";

/// Present if the decoded value is a union's branch, in the form `{"TYPE": record}`.
pub const UNION_HEADER: &str = "countersign-union";

/// A hash that distinguishes *twins*: records with the same value and derived event id, but another
/// key or event type. See [`Record::twin_hash`](crate::inbox::ports::Record::twin_hash).
pub const TWIN_HASH_HEADER: &str = "countersign-twin-hash";

/// The headers in which a consumer stores its own results.
/// They are never read from a topic or written to one.
pub const DERIVED_HEADERS: [&str; 4] =
    [DECODED_KEY_HEADER, SCHEMA_TYPE_HEADER, UNION_HEADER, TWIN_HASH_HEADER];

/// A header's name and value. The value may be null.
pub type RawHeader<'a> = (&'a [u8], Option<&'a [u8]>);

/// A record with everything that was derived from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Captured<'a> {
    /// The hash by which an inbox tells a duplicate from an identity collision.
    pub sha256: Sha256Digest,
    /// The record's offset when it was first read.
    pub offset: i64,
    /// The record's timestamp in milliseconds since the Unix epoch, or 0.
    pub timestamp: i64,
    /// The record's headers.
    pub headers: Vec<RawHeader<'a>>,
    /// The record's value.
    pub value: Option<&'a [u8]>,
    /// The event in it.
    pub content: Content<'a>,
}

/// The event in a captured record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content<'a> {
    /// The envelope, rebuilt from the `payload` or `CloudEvents` format.
    Envelope(&'a [u8]),
    /// The JSON payload of a record that names no contract, such as one from Debezium's outbox
    /// router.
    Foreign(&'a [u8]),
    /// Why the record has no event. The reason never quotes the record.
    Malformed(&'a str),
}

impl<'a> Captured<'a> {
    /// Whether a value could be mistaken for a packed record.
    pub fn is_packed(value: &[u8]) -> bool {
        value.starts_with(MAGIC)
    }

    /// Packs the record into one value: the magic bytes, one byte for the kind of content, the
    /// hash, the offset and the timestamp. The content, the value, and each header's name and value
    /// follow, each after its 32-bit length. Numbers are big-endian.
    pub fn pack(&self) -> Vec<u8> {
        let (kind, content) = match self.content {
            Content::Envelope(envelope) => (ENVELOPE_TAG, envelope),
            Content::Foreign(payload) => (FOREIGN_TAG, payload),
            Content::Malformed(reason) => (MALFORMED_TAG, reason.as_bytes()),
        };

        let mut packed = [
            MAGIC,
            &[kind],
            self.sha256.as_bytes(),
            &self.offset.to_be_bytes(),
            &self.timestamp.to_be_bytes(),
        ]
        .concat();

        let headers = self.headers.iter().flat_map(|(name, value)| [Some(*name), *value]);
        for part in [Some(content), self.value].into_iter().chain(headers) {
            // A Kafka record is smaller than 2 GiB.
            let length = part.and_then(|part| u32::try_from(part.len()).ok());
            packed.extend(length.unwrap_or(NULL).to_be_bytes());
            packed.extend_from_slice(part.unwrap_or_default());
        }
        packed
    }

    /// Unpacks a value; `None` for any value that [`Self::pack`] did not return.
    pub fn unpack(packed: &'a [u8]) -> Option<Self> {
        let (kind, rest) = packed.strip_prefix(MAGIC)?.split_first()?;
        let (sha256, rest) = rest.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let (timestamp, mut rest) = rest.split_first_chunk()?;

        // Read the length-prefixed parts. A null has the length `NULL`, and no bytes.
        let mut parts = Vec::new();
        while !rest.is_empty() {
            let (length, after) = rest.split_first_chunk()?;
            let length = Some(u32::from_be_bytes(*length)).filter(|length| *length != NULL);
            let (part, after) = after.split_at_checked(length.unwrap_or(0) as usize)?;
            parts.push(length.map(|_| part));
            rest = after;
        }

        // The content and a header's name cannot be null, whereas the values can.
        let ([content, value], headers) = parts.split_first_chunk()?;
        let (header_pairs, _) = headers.as_chunks::<2>();
        Some(Self {
            sha256: Sha256Digest::from_bytes(*sha256),
            offset: i64::from_be_bytes(*offset),
            timestamp: i64::from_be_bytes(*timestamp),
            headers: header_pairs
                .iter()
                .map(|[name, value]| Some(((*name)?, *value)))
                .collect::<Option<_>>()?,
            value: *value,
            content: match (*kind, (*content)?) {
                (ENVELOPE_TAG, envelope) => Content::Envelope(envelope),
                (FOREIGN_TAG, payload) => Content::Foreign(payload),
                (MALFORMED_TAG, reason) => Content::Malformed(std::str::from_utf8(reason).ok()?),
                _ => return None,
            },
        })
    }

    /// The last header of this name, unless it is null.
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        let mut headers = self.headers.iter();
        headers.rfind(|(other, _)| *other == name.as_bytes())?.1
    }

    /// Like [`Self::header`], but falls back to a name that differs only in ASCII case.
    #[doc(hidden)]
    pub fn header_in_any_case(&self, name: &str) -> Option<&'a [u8]> {
        let mut headers = self.headers.iter();
        self.header(name)
            .or_else(|| headers.rfind(|(other, _)| other.eq_ignore_ascii_case(name.as_bytes()))?.1)
    }

    /// The name of the value's type in its registry schema, once that has been looked up.
    #[doc(hidden)]
    pub fn schema_type(&self) -> Option<&'a str> {
        std::str::from_utf8(self.header(SCHEMA_TYPE_HEADER)?).ok().filter(|name| !name.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_layout_is_fixed_and_keeps_nulls() {
        let captured = Captured {
            sha256: Sha256Digest::from_bytes([7; 32]),
            offset: 1,
            timestamp: 2,
            headers: vec![(b"a", None), (b"\xff", Some(b""))],
            value: None,
            content: Content::Foreign(b"{}"),
        };

        let packed = [
            &b"\0countersign.captured.v1\0F"[..], // the magic bytes, and F for foreign content
            &[7; 32],                             // the hash
            b"\0\0\0\0\0\0\0\x01",                // the offset
            b"\0\0\0\0\0\0\0\x02",                // the timestamp
            b"\0\0\0\x02{}",                      // the content
            b"\xff\xff\xff\xff",                  // the null value
            b"\0\0\0\x01a\xff\xff\xff\xff",       // a header with a null value
            b"\0\0\0\x01\xff\0\0\0\0", // a header with a non-UTF-8 name and an empty value
        ]
        .concat();
        assert_eq!(captured.pack(), packed);
        assert_eq!(Captured::unpack(&packed), Some(captured));
        assert_eq!(Captured::unpack(&packed[..packed.len() - 1]), None);
    }
}
