//! Commands and the updates that record their progress. The outbox stores each operator action as a
//! command, and command sessions build on the same records.
//!
//! A *session* is a sequence of *updates*: a command's *admission* when it is stored, its progress,
//! and its *outcome*.
//!
//! Invariant: a session's updates are numbered from 1 without a gap and never change. A command has
//! one admission and at most one outcome, which is its last update.

use crate::failure::named;
use crate::identity::{CommandId, CommandName, SessionId};
use crate::instant::DatabaseInstant;

named!(
    /// The kind of an update.
    UpdateKind {
        /// The command was admitted, and will run even if the client disconnects.
        Accepted = "ACCEPTED",
        /// A progress update defined by the session's profile.
        Application = "APPLICATION",
        /// The command succeeded.
        Completed = "COMPLETED",
        /// The command failed, possibly after partial work.
        Failed = "FAILED",
        /// The command was cancelled, as far as its profile supports that.
        Cancelled = "CANCELLED",
        /// The command may or may not have run, and is not retried.
        Uncertain = "UNCERTAIN",
    }
);

impl UpdateKind {
    /// Whether it ends the command.
    pub fn is_outcome(self) -> bool {
        !matches!(self, Self::Accepted | Self::Application)
    }

    /// How much of its session's capacity the update uses. An admission takes one slot for itself
    /// and reserves one for its outcome, so an outcome takes none and always fits.
    pub fn room(self) -> i64 {
        match self {
            Self::Accepted => 2,
            Self::Application => 1,
            _ => 0,
        }
    }
}

/// A request submitted to a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// Its identity, unique in the store.
    pub id: CommandId,
    /// Its session.
    pub session: SessionId,
    /// The operation to run.
    pub name: CommandName,
    /// The complete input as canonical JSON: members sorted, nothing else changed.
    pub input: String,
}

/// The result of submitting a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// The command was admitted, with this sequence number in its session.
    Accepted(i64),
    /// An identical command was admitted earlier, with this sequence number. It does not run again.
    Duplicate(i64),
    /// Its id belongs to a command with another session, name or input.
    Conflict,
    /// There is no such session.
    NoSession,
    /// The session has no room left for a command and its outcome.
    Full,
}

/// A saved entry of a session's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Update {
    /// Its sequence number in the session, from 1.
    pub sequence: i64,
    /// The command that it belongs to.
    pub command: CommandId,
    /// Its kind.
    pub kind: UpdateKind,
    /// The command's name, or that of an application update.
    pub name: Option<CommandName>,
    /// A JSON object. For an admission it is the command's input, which only the submitter may see.
    pub data: String,
    /// When it was saved.
    pub written_at: DatabaseInstant,
}
