//! Actions on a held or retrying record.

use super::responses;
use crate::console::action::{Action, missing};
use crate::console::context::{Params, segment};
use crate::operator::console::described::prefilled;
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use application_core::operator::ports::HeldRecord;
use domain_core::inbox::Resume;
use domain_core::permission::Permission;
use library_operator_api::attempts::RecordDetails;
use serde_json::json;

/// The permissions that an action on held records needs.
pub(crate) fn needed(how: Resume) -> &'static [Permission] {
    match how {
        Resume::Retry => &[Permission::Dispose],
        Resume::Skip => &[Permission::Dispose, Permission::Destroy],
    }
}

/// The state of a failed record, as far as its actions depend on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordState {
    Held,
    /// It is in backoff, or an operator has retried it after a hold.
    Retrying,
}

/// The actions that suit a record's state, each with the URL of its form.
/// Reading the responses returns to `event`'s page.
pub(crate) fn remedies(
    who: &Principal,
    record: &str,
    state: RecordState,
    details: Option<&RecordDetails>,
    event: Option<&str>,
) -> Vec<(String, Action)> {
    let mut all = Vec::new();
    if details.is_some_and(responses::exist) {
        all.push((responses::form_url(record, event), responses::action(who, record)));
    }

    if let Ok(parsed) = record.parse::<HeldRecord>()
        && state != RecordState::Held
    {
        let query = [("name", parsed.consumer.id.as_str()), ("record", record)];
        for (kind, effect) in [
            (
                ActionKind::RetryNow,
                "Retries this record now, then the later records with the same key.",
            ),
            (
                ActionKind::HoldRecord,
                "Stops the retries. The record blocks its key until you retry or skip it.",
            ),
        ] {
            let (form, action) = prefilled(who, kind, &query);
            let effect = effect.to_owned();
            all.push((form, Action { effect, ..action }));
        }
    }

    // A button needs no row version, because its form reads the current one.
    let decisions = actions_on_record(who, record, state, 0, &Params::default())
        .into_iter()
        .filter(|action| action.destructive || state == RecordState::Held);
    all.extend(
        decisions
            .map(|action| (format!("/console/inbox/{}/{}", segment(record), action.word), action)),
    );
    all
}

pub(crate) fn actions_on_record(
    who: &Principal,
    record: &str,
    state: RecordState,
    row_version: i64,
    params: &Params,
) -> Vec<Action> {
    let seen: i64 = params.get("seen").and_then(|seen| seen.parse().ok()).unwrap_or(row_version);
    let action = |how: &Resume| {
        let (word, name, effect) = match how {
            Resume::Retry => {
                ("retry", "Retry", "Retries this record, then the later records with the same key.")
            }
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
            unavailable: match (how, state != RecordState::Held) {
                (Resume::Retry, true) => Some("the record is already being retried".to_owned()),
                _ => missing(who, needed(*how)),
            },
            destructive: *how == Resume::Skip,
            approval: *how == Resume::Skip,
            seen: seen.to_string(),
            path: format!("/inbox/{}/dispositions", segment(record)),
            body: json!({ "disposition": how.as_str(), "rowVersion": seen }),
            fields: Vec::new(),
            command: format!("countersign inbox {word} {record}@{seen}"),
        }
    };
    Resume::ALL.iter().map(action).collect()
}
