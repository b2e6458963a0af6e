//! Describes the console's actions on a failed record: a consumed event that a subscription has
//! stored because it could not apply it. Later records with the same key wait behind it.

use crate::console::action::missing_or_limited;
use crate::console::action::{Action, missing};
use crate::console::context::segment;
use crate::console::reads::RESPONSES;
use crate::operator::console::described::prefilled;
use application_core::operator::Principal;
use application_core::operator::actions::ActionKind;
use application_core::operator::ports::HeldRecord;
use application_core::shell;
use domain_core::inbox::Resume;
use domain_core::permission::Permission;
use library_operator_api::attempts::RecordDetails;
use serde_json::json;

/// The state of a failed record, as far as its actions depend on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordState {
    /// It waits for an operator.
    Held,
    /// It waits for its next attempt.
    Retrying,
}

/// The URL of an action's form, and the action.
pub(crate) type LinkedAction = (String, Action);

/// The permissions to retry or skip a record.
pub(crate) fn needed(decision: Resume) -> &'static [Permission] {
    match decision {
        Resume::Retry => &[Permission::Dispose],
        Resume::Skip => &[Permission::Dispose, Permission::Destroy],
    }
}

/// What has become of a record after a decision. A retry can still fail.
pub(crate) fn confirmation(decision: Resume) -> &'static str {
    match decision {
        Resume::Retry => "Queued for retry.",
        Resume::Skip => "Skipped the record.",
    }
}

/// The buttons that suit the state of the record with the id `record`.
pub(crate) fn remedies(
    who: &Principal,
    record: &str,
    state: RecordState,
    details: Option<&RecordDetails>,
) -> Vec<LinkedAction> {
    let mut buttons = Vec::new();
    if let Some(read) = details.and_then(|details| offered_responses(who, record, details)) {
        buttons.push(linked(record, read));
    }
    match state {
        RecordState::Held => buttons.push(linked(record, button(who, Resume::Retry))),
        RecordState::Retrying => buttons.extend(backoff_buttons(who, record)),
    }
    buttons.push(linked(record, button(who, Resume::Skip)));
    buttons
}

/// The actions behind the forms that retry and skip a record. The API rejects them if the record no
/// longer has the `row_version` that the operator saw.
pub(crate) fn actions_on_record(
    who: &Principal,
    record: &str,
    state: RecordState,
    row_version: i64,
) -> Vec<Action> {
    let form = |decision: Resume| {
        let button = button(who, decision);
        Action {
            confirmation: confirmation(decision),
            approval: button.destructive,
            seen: row_version.to_string(),
            path: format!("/inbox/{}/dispositions", segment(record)),
            body: json!({ "disposition": decision.as_str(), "rowVersion": row_version }),
            command: shell::command(
                &format!("inbox {}", button.word),
                format!("{record}@{row_version}"),
            ),
            ..button
        }
    };

    let mut retry = form(Resume::Retry);
    if state == RecordState::Retrying {
        retry.unavailable = Some("the record is already being retried".to_owned());
    }
    vec![retry, form(Resume::Skip)]
}

/// The part of a decision's action that its button shows.
fn button(who: &Principal, decision: Resume) -> Action {
    let unavailable = missing(who, needed(decision));
    match decision {
        Resume::Retry => Action {
            word: "retry",
            name: "Retry",
            effect: "Retries this record, then the later records with the same key.".to_owned(),
            unavailable,
            ..Action::default()
        },
        Resume::Skip => Action {
            word: "skip",
            name: "Skip",
            effect:
                "Abandons this record permanently and releases the later records with the same key."
                    .to_owned(),
            unavailable,
            destructive: true,
            ..Action::default()
        },
    }
}

/// The buttons that end a record's wait for its next attempt. They open the forms of the
/// subscription's actions, filled in for this record.
fn backoff_buttons(who: &Principal, record: &str) -> Vec<LinkedAction> {
    let Ok(parsed) = record.parse::<HeldRecord>() else {
        return Vec::new();
    };
    let fields = [("name", parsed.consumer.id.as_str()), ("record", record)];
    let button = |kind, effect: &str| {
        let (form, action) = prefilled(who, kind, &fields);
        (form, Action { effect: effect.to_owned(), ..action })
    };
    vec![
        button(
            ActionKind::RetryNow,
            "Retries this record now, then the later records with the same key.",
        ),
        button(
            ActionKind::HoldRecord,
            "Stops the retries. The record blocks its key until you retry or skip it.",
        ),
    ]
}

fn linked(record: &str, action: Action) -> LinkedAction {
    (format!("/console/inbox/{}/{}", segment(record), action.word), action)
}

/// The action that reads a record's failed attempts, if a webhook or a worker has answered one.
pub(super) fn offered_responses(
    who: &Principal,
    record: &str,
    details: &RecordDetails,
) -> Option<Action> {
    let answered = details.failures.iter().rfind(|failure| failure.status.is_some())?;
    let mut action = read_responses(who, record);
    if answered.is_from_worker() {
        action.name = "Read errors";
        action.effect = "Shows the error of the worker's handler in each failed attempt, which can quote the payload. \
                         The read is recorded in the audit log."
            .to_owned();
    }
    Some(action)
}

pub(super) fn read_responses(who: &Principal, record: &str) -> Action {
    Action {
        word: RESPONSES,
        name: "Read responses",
        effect: "Shows the start of each failed attempt's response, which can quote the payload. \
                 The read is recorded in the audit log."
            .to_owned(),
        unavailable: missing_or_limited(who, &[Permission::Payload]),
        path: format!("/inbox/{}/attempts", segment(record)),
        command: shell::command("inbox attempts", record),
        ..Action::default()
    }
}
