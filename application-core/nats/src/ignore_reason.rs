//! The reasons for which a peer's result or cancellation answer is ignored.

use crate::interaction::Ignored;

/// Why a message does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IgnoreReason {
    /// It is not JSON, violates its schema or lacks a correlation field.
    Invalid,
    /// Its operation does not exist, and the message cannot be kept for it.
    UnknownOperation,
    /// The operation has no such branch.
    UnknownBranch,
    /// Its publisher is not the peer that it names, or never had the branch.
    WrongPeer,
    /// It was stored after the deadline.
    Late,
    /// It does not answer the current attempt.
    Stale,
    /// The branch already has a result, or the same message is already kept.
    Duplicate,
    /// The branch has ended without a result.
    BranchEnded,
    /// The peer is no longer authorized.
    Revoked,
    /// The interaction's verifier rejected it.
    Rejected,
}

impl IgnoreReason {
    /// The name that observers see and that the operation's record stores.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::UnknownOperation => "unknown-operation",
            Self::UnknownBranch => "unknown-branch",
            Self::WrongPeer => "wrong-peer",
            Self::Late => "late",
            Self::Stale => "stale",
            Self::Duplicate => "duplicate",
            Self::BranchEnded => "branch-ended",
            Self::Revoked => "revoked",
            Self::Rejected => "rejected",
        }
    }
}

impl From<Ignored> for IgnoreReason {
    fn from(ignored: Ignored) -> Self {
        match ignored {
            Ignored::Terminal => Self::Duplicate,
            Ignored::Stale | Ignored::Inapplicable => Self::Stale,
        }
    }
}
