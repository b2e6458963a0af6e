//! Actions on a held record.

use crate::console::action::{Action, missing};
use crate::console::context::{Params, segment};
use crate::inbox::api::records::HeldLine;
use application_core::operator::Principal;
use domain_core::inbox::Resume;
use domain_core::permission::Permission;
use serde_json::json;

/// The permissions that an action on held records needs.
pub(crate) fn needed(how: Resume) -> &'static [Permission] {
    match how {
        Resume::Retry => &[Permission::Dispose],
        Resume::Skip => &[Permission::Dispose, Permission::Destroy],
    }
}

pub(crate) fn about_record(who: &Principal, held: &HeldLine, params: &Params) -> Vec<Action> {
    let seen = params.get("seen").and_then(|seen| seen.parse().ok());
    let seen: i64 = seen.unwrap_or(held.row_version);
    let action = |how: &Resume| {
        let (word, name, effect) = match how {
            Resume::Retry => (
                "retry",
                "Retry",
                "Retries this record, then the later records with the same key.",
            ),
            Resume::Skip => (
                "skip",
                "Skip",
                "Abandons this record permanently and releases the later records with the same key.",
            ),
        };
        Action {
            word,
            name,
            effect: effect.to_owned(),
            unavailable: match (how, held.released) {
                (Resume::Retry, true) => Some("the record is already being retried".to_owned()),
                _ => missing(who, needed(*how)),
            },
            destructive: *how == Resume::Skip,
            approval: *how == Resume::Skip,
            seen: seen.to_string(),
            path: format!("/inbox/{}/dispositions", segment(&held.record)),
            body: json!({ "disposition": how.as_str(), "rowVersion": seen }),
            fields: Vec::new(),
            command: format!("countersign inbox {word} {}@{seen}", held.record),
        }
    };
    Resume::ALL.iter().map(action).collect()
}
