//! The outcomes, failures and retries of consuming a record.
//!
//! Invariant: the offset passes a record only after it is applied, recognized as a duplicate,
//! stored or acknowledged by a dead-letter topic. Retries are bounded, and no record is skipped
//! silently.

mod ownership;
pub mod schedule;

pub use ownership::{Grant, Ownership};

use crate::failure::named;
use std::time::Duration;

named!(
    /// The result of consuming an event.
    Answer {
        /// Its effect and its inbox row are committed together.
        Applied = "APPLIED",
        /// The same document was applied before; nothing happened.
        Duplicate = "DUPLICATE",
        /// An earlier record of its key is held, so it is stored behind that one.
        Stored = "STORED",
    }
);
named!(
    /// How an operator unblocks a key that has a held record.
    Resume {
        /// Retry the record, and then process those behind it.
        Retry = "RETRY",
        /// Discard the record, and process those behind it.
        Skip = "SKIP_WITH_GAP",
    }
);
named!(
    /// Why a record cannot be applied.
    TroubleClass {
        /// The record is not an event, is too large, or contradicts its headers.
        Unreadable = "UNREADABLE",
        /// The consumer does not know this contract, or not this version of it.
        UnknownContract = "UNKNOWN_CONTRACT",
        /// The payload does not satisfy its schema.
        InvalidPayload = "INVALID_PAYLOAD",
        /// An event with this id but different content was already applied.
        IdentityCollision = "IDENTITY_COLLISION",
        /// The record is older than the inbox's retention, so it may already have been applied.
        Forgotten = "FORGOTTEN",
        /// The application's handler failed.
        HandlerFailed = "HANDLER_FAILED",
    }
);

/// Why a record cannot be applied. Contains no payload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{class}: {reason}")]
pub struct Trouble {
    /// The stable class.
    pub class: TroubleClass,
    /// The error message.
    pub reason: String,
}

impl Trouble {
    /// The maximum length of a reason in bytes.
    pub const MAXIMUM_REASON: usize = 500;

    /// Truncates a long reason at a character boundary, and replaces NUL, which PostgreSQL cannot
    /// store in text.
    pub fn new(class: TroubleClass, reason: impl Into<String>) -> Self {
        let mut reason = reason.into().replace('\0', "\u{fffd}");
        reason.truncate(reason.floor_char_boundary(Self::MAXIMUM_REASON));
        Self { class, reason }
    }
}

/// The retry policy for a failing handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tries {
    /// The maximum number of attempts, including the first.
    pub most: u32,
    /// The delay before the first retry. It doubles with each retry.
    pub first_wait: Duration,
}

impl Tries {
    /// Retries for about two seconds, which outlasts brief errors without stalling the partition
    /// for long.
    pub const DEFAULT: Self = Self { most: 5, first_wait: Duration::from_millis(150) };

    /// The delay after `failed` failed attempts, or `None` to stop retrying.
    pub fn wait_after(&self, failed: u32, failure: &Trouble) -> Option<Duration> {
        // Decoding and validation are deterministic, so only a handler's failure is worth retrying.
        let retryable = failure.class == TroubleClass::HandlerFailed;
        (retryable && failed < self.most)
            .then(|| self.first_wait * 2_u32.saturating_pow(failed.saturating_sub(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_handler_is_asked_again_and_not_for_ever() {
        let tries = Tries { most: 4, first_wait: Duration::from_millis(100) };
        let failed = Trouble::new(TroubleClass::HandlerFailed, "no stock");
        let waits = [1, 2, 3, 4].map(|failures| tries.wait_after(failures, &failed));
        let wanted = [100, 200, 400].map(|millis| Some(Duration::from_millis(millis)));
        assert_eq!(waits[..3], wanted);
        assert_eq!(waits[3], None);
        for class in TroubleClass::ALL.iter().filter(|class| **class != TroubleClass::HandlerFailed)
        {
            assert_eq!(tries.wait_after(1, &Trouble::new(*class, "")), None);
        }
    }
}
