//! A session's identity and fixed settings.

use domain_core::identity::{ActorId, SessionId};

/// An ordered history of commands and their updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// Its identity.
    pub id: SessionId,
    /// The actor that executes the session's commands.
    pub actor: ActorId,
    /// The versioned URI of the profile, which defines the available commands.
    pub profile: String,
    /// The maximum number of updates, fixed when the session is first opened.
    pub capacity: i64,
}

impl Session {
    /// The largest capacity: 2^53 - 1, which clients in every language can represent exactly.
    pub const LARGEST: i64 = 9_007_199_254_740_991;
}
