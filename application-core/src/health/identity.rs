//! Findings about a copy of the database, and about subscriptions that were renamed or removed.

use super::{About, Finding, Role};
use domain_core::severity::code;

impl Finding {
    /// The database may be a copy, or another copy owns one of its consumer groups.
    pub fn database_copy(text: String) -> Self {
        Self {
            code: code::DATABASE_COPY,
            about: About::Whole("database"),
            stops: &[Role::Relay, Role::Consumer],
            text,
        }
    }

    /// A subscription has stored records, and no process to deliver them.
    pub fn subscription_unserved(name: &str, records: u64) -> Self {
        Self {
            code: code::SUBSCRIPTION_UNSERVED,
            about: About::Subscription(name.to_owned()),
            stops: &[],
            text: format!(
                "no process serves this subscription, so its waiting records ({records}) are not delivered. Start its \
                 consumer or, if it was removed, run `countersign subscriptions retire {name} --abandon-unread`, which discards them. If it \
                 was renamed, follow the runbook first"
            ),
        }
    }
}
