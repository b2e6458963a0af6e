//! Describes the console's actions on a failed record: a consumed event that a subscription has
//! stored because it could not apply it. Later records with the same key wait behind it.
//!
//! `record` is a record's id. An action that the signed-in operator, `principal`, may not take is
//! still described, with the reason why it is `unavailable`.

use super::response_action;
use crate::console::action::{Action, LinkedAction, missing};
use crate::console::context::segment;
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

/// The permissions to retry or skip a record.
pub(crate) fn required_permissions(decision: Resume) -> &'static [Permission] {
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

/// The buttons that suit a record's state.
pub(crate) fn record_buttons(
    principal: &Principal,
    record: &str,
    state: RecordState,
    details: Option<&RecordDetails>,
) -> Vec<LinkedAction> {
    let mut buttons = Vec::new();
    if let Some(read) =
        details.and_then(|details| response_action::offered_action(principal, record, details))
    {
        buttons.push(link_to_form(record, read));
    }
    match state {
        RecordState::Held => buttons.push(link_to_form(record, retry(principal))),
        RecordState::Retrying => buttons.extend(backoff_buttons(principal, record)),
    }
    buttons.push(link_to_form(record, skip(principal)));
    buttons
}

/// The actions behind the forms that retry and skip a record. The API rejects them if the record no
/// longer has the `row_version` that the operator saw.
pub(crate) fn actions_on_record(
    principal: &Principal,
    record: &str,
    state: RecordState,
    row_version: i64,
) -> Vec<Action> {
    let with_request = |action: Action, decision: Resume| Action {
        confirmation: confirmation(decision),
        seen: row_version.to_string(),
        path: format!("/inbox/{}/dispositions", segment(record)),
        body: json!({ "disposition": decision.as_str(), "rowVersion": row_version }),
        command: shell::command(
            &format!("inbox {}", action.word),
            format!("{record}@{row_version}"),
        ),
        ..action
    };

    let mut retry = with_request(retry(principal), Resume::Retry);
    if state == RecordState::Retrying {
        retry.unavailable = Some("the record is already being retried".to_owned());
    }
    vec![retry, with_request(skip(principal), Resume::Skip)]
}

/// The retry of a record, without its API request.
fn retry(principal: &Principal) -> Action {
    Action {
        word: "retry",
        name: "Retry",
        effect: "Retries this record, then the later records with the same key.".to_owned(),
        unavailable: missing(principal, required_permissions(Resume::Retry)),
        ..Action::default()
    }
}

/// The skip of a record, without its API request. Its form asks for an approval ticket.
fn skip(principal: &Principal) -> Action {
    Action {
        word: "skip",
        name: "Skip",
        effect:
            "Abandons this record permanently and releases the later records with the same key."
                .to_owned(),
        unavailable: missing(principal, required_permissions(Resume::Skip)),
        destructive: true,
        approval: true,
        ..Action::default()
    }
}

/// The buttons that end a record's wait for its next attempt. They open the forms of the
/// subscription's actions, filled in for this record.
fn backoff_buttons(principal: &Principal, record: &str) -> Vec<LinkedAction> {
    let Ok(parsed) = record.parse::<HeldRecord>() else {
        return Vec::new();
    };
    let fields = [("name", parsed.consumer.id.as_str()), ("record", record)];
    let button = |kind, effect: &str| {
        let mut button = prefilled(principal, kind, &fields);
        effect.clone_into(&mut button.action.effect);
        button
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

/// A form's URL ends with its action's `word`, which is also the CLI's subcommand.
fn link_to_form(record: &str, action: Action) -> LinkedAction {
    LinkedAction { form_url: format!("/console/inbox/{}/{}", segment(record), action.word), action }
}
