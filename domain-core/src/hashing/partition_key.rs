//! The ordering key: a hash that all events of one aggregate share, and their default Kafka record
//! key.
//!
//! Invariant: 64 lower-case hexadecimal characters, derived only from tenant, destination and
//! aggregate, so that polling and change data capture send the same bytes.

use super::{CanonicalHasher, Sha256Digest};

/// Domain separation of the partition key.
const DOMAIN: &str = "ca-skeleton.messaging.partition-key.v1";

/// Why a stored text is not a partition key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an ordering key must be 64 lower-case hexadecimal characters")]
pub struct PartitionKeyError;

/// An ordering key in hexadecimal. Its US-ASCII bytes are the default record key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionKey(String);

impl PartitionKey {
    /// Hashes the tenant (or `system`), the destination, and the aggregate's type and id.
    pub fn derive(
        tenant_scope: &str,
        destination: &str,
        aggregate_type: &str,
        aggregate_id: &str,
    ) -> Self {
        let digest = CanonicalHasher::new(DOMAIN)
            .part(tenant_scope.as_bytes())
            .part(destination.as_bytes())
            .part(aggregate_type.as_bytes())
            .part(aggregate_id.as_bytes())
            .finish();
        Self(digest.to_hex())
    }

    /// Reads a stored key.
    pub fn from_stored(text: &str) -> Result<Self, PartitionKeyError> {
        Sha256Digest::from_hex(text).map(|_| Self(text.to_owned())).map_err(|_| PartitionKeyError)
    }

    /// The 64 characters.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The 64 US-ASCII bytes of the record key.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// The 32 bytes that the hexadecimal text encodes.
    pub fn digest(&self) -> Sha256Digest {
        Sha256Digest::from_hex(&self.0).expect("the text was checked at construction")
    }
}
