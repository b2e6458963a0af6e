//! The hash of an event's envelope, the JSON document with its metadata and payload.
//!
//! Invariant: the input is the stored bytes, never a reserialized document. The hash detects id
//! collisions and provides no confidentiality.

use super::{CanonicalHasher, Sha256Digest};

/// A prefix that keeps this hash apart from other hashes of the same bytes. Stored hashes depend on
/// the exact text, so it must never change.
const DOMAIN: &str = "ca-skeleton.messaging.envelope.v1";

/// `envelopeSha256` of the exact document.
pub fn envelope_sha256(envelope: &[u8]) -> Sha256Digest {
    CanonicalHasher::new(DOMAIN).part(envelope).finish()
}
