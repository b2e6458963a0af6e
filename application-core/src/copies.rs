//! The signs that a database may be a copy, such as a restored dump or a snapshot of production.
//!
//! Invariant: such a database sends and consumes nothing until an operator claims or detaches it.

use std::fmt;

/// Why a detached copy does not use a topic, with the remedy. It follows the topic's name.
pub const ORIGINAL_TOPIC: &str = "belongs to the database that this one was detached from, so this \
    one neither writes nor reads it. Set another `topic` in the profile, run `countersign contracts \
    publish`, and restart `serve`. If this is the production database, run `countersign outbox claim`";

/// Why a database may be a copy. It displays as the message for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopySign {
    /// Its object ids differ from those of the database that was last served.
    OtherObjects,
    /// It is another server instance, at this address, where it was never served.
    UnknownAddress(String),
}

impl fmt::Display for CopySign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this database may be a copy, because ")?;
        match self {
            Self::OtherObjects => f.write_str(
                "its object ids have changed since it was last served, as in a restored dump, a \
                 template copy or a logical replica.",
            )?,
            Self::UnknownAddress(address) => write!(
                f,
                "another server instance has it at {address}, where it was never served, as with \
                 a snapshot or a move."
            )?,
        }

        f.write_str(
            " It sends, consumes and runs nothing, and appended events wait. If it is the \
             production database, run `countersign outbox claim`; after a restore, first repeat the lost \
             erasures and skips (runbooks/database.md). If it is a staging or test copy, give it \
             its own topics and webhook URLs, and run `countersign outbox detach`",
        )?;

        if matches!(self, Self::UnknownAddress(_)) {
            f.write_str(
                ". If your provider changes the address in every failover, set postgres.address = \
                 \"changing\", or call `changing_address` on a Rust consumer or session service",
            )?;
        }
        Ok(())
    }
}
