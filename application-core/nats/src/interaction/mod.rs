//! State tables of interactions: the life of a branch over its attempts, and the decision of an
//! operation.
//!
//! Invariant: a terminal branch never changes, and a result counts only for the branch's current
//! attempt and fencing token. Times are milliseconds since 1970-01-01T00:00:00Z.

mod branch;
mod completion;

pub use branch::{Branch, BranchEvent, BranchState, Ignored};
pub use completion::{CompletionMode, Outcome, Quorum, Rule, Tally, Unit};

use domain_core::hashing::Sha256Digest;

/// The maximum number of peers in an audience, and of branches in an operation.
pub const MAX_BRANCHES: usize = 1024;

/// Derives an operation's id: `op` and the SHA-256 of the three values, each preceded by its
/// length in bytes as a big-endian `u32`.
pub fn operation_id(principal: &str, contract_digest: &str, key: &str) -> String {
    let mut bytes = Vec::new();
    for part in [principal, contract_digest, key] {
        let length = u32::try_from(part.len()).unwrap_or(u32::MAX);
        bytes.extend(length.to_be_bytes());
        bytes.extend(part.as_bytes());
    }
    format!("op{}", Sha256Digest::of(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operation_id_hashes_length_prefixed_parts() {
        // printf '\0\0\0\1a\0\0\0\2bc\0\0\0\1d' | sha256sum
        assert_eq!(
            operation_id("a", "bc", "d"),
            "opf15d229cb99884b43b3eb825d886c6d9f9bb8ec65347ca8e890aa506cffc19fb"
        );
        assert_ne!(operation_id("a", "bc", "d"), operation_id("ab", "c", "d"));
    }
}
