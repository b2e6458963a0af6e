//! SHA-256 hashes: of an event's JSON document, and of the key that orders an aggregate's events.
//!
//! Invariant: every input is domain-separated or length-prefixed, so that no two different inputs
//! run together. Stored hashes depend on the prefixes, so those must never change.

mod canonical;
mod digest;
mod envelope;
mod partition_key;

pub use canonical::CanonicalHasher;
pub use digest::{DigestError, Sha256Digest};
pub use envelope::envelope_sha256;
pub use partition_key::{PartitionKey, PartitionKeyError};
