//! The secret token with which a worker proves its lease to the store.
//!
//! Invariant: the token has no `Display`, and its `Debug` output is redacted.

use crate::hashing::Sha256Digest;

/// 16 random bytes that identify the holder of a lease, so that the store can reject the writes of
/// a worker that has lost it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClaimToken([u8; 16]);

impl ClaimToken {
    /// Wraps 16 unpredictable bytes.
    pub const fn from_random(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// The raw bytes, for use by the store only.
    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// A hash of the token that is safe for journals and diagnostics.
    pub fn digest(&self) -> Sha256Digest {
        Sha256Digest::of(&self.0)
    }
}

impl std::fmt::Debug for ClaimToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClaimToken(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_token_never_prints_itself() {
        let token = ClaimToken::from_random([0xAB; 16]);
        assert_eq!(format!("{token:?}"), "ClaimToken(…)");
        assert_ne!(token.digest().as_bytes()[..16], [0xAB; 16]);
    }
}
