//! Conditions in the database under which appends fail, although the relay works.

use super::{About, Finding, Role};
use domain_core::severity::code;

/// Why applications cannot append. A freeze is reported with the backlog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AppendObstacle {
    /// This database user's transactions are read-only by default.
    ReadOnly(String),
    /// No contract is published.
    NothingPublished,
}

impl AppendObstacle {
    /// The finding, which makes the append role unready.
    pub fn finding(&self) -> Finding {
        let (code, about, text) = match self {
            Self::ReadOnly(user) => (
                code::DATABASE_READ_ONLY,
                "database",
                format!(
                    "default_transaction_read_only is on for database user {user}, so appends fail. If this server is being \
                     replaced, leave it read-only: the relay reconnects to follow its address. Otherwise resolve the \
                     cause, turn the setting off, and reconnect the applications"
                ),
            ),
            Self::NothingPublished => (
                code::NOTHING_PUBLISHED,
                "outbox",
                "no contracts are published, so appends fail; run `countersign contracts publish`"
                    .to_owned(),
            ),
        };
        Finding { code, about: About::Whole(about), stops: &[Role::Append], text }
    }
}
