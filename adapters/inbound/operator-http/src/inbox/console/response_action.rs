//! Describes the action that reads the responses to a record's failed attempts.
//! `principal` is the signed-in operator, and `record` is the record's id.

use crate::console::action::{Action, missing_or_limited};
use crate::console::context::segment;
use crate::console::reads::RESPONSES;
use application_core::operator::Principal;
use application_core::shell;
use domain_core::permission::Permission;
use library_operator_api::attempts::RecordDetails;

/// The action that reads a record's failed attempts, if a webhook or a worker has answered one.
pub(super) fn offered_action(
    principal: &Principal,
    record: &str,
    details: &RecordDetails,
) -> Option<Action> {
    let answered = details.failures.iter().rfind(|failure| failure.status.is_some())?;
    let mut action = read_responses(principal, record);
    if answered.is_from_worker() {
        action.name = "Read errors";
        action.effect = "Shows the error of the worker's handler in each failed attempt, which can quote the payload. \
                         The read is recorded in the audit log."
            .to_owned();
    }
    Some(action)
}

pub(super) fn read_responses(principal: &Principal, record: &str) -> Action {
    Action {
        word: RESPONSES,
        name: "Read responses",
        effect: "Shows the start of each failed attempt's response, which can quote the payload. \
                 The read is recorded in the audit log."
            .to_owned(),
        unavailable: missing_or_limited(principal, &[Permission::Payload]),
        path: format!("/inbox/{}/attempts", segment(record)),
        command: shell::command("inbox attempts", record),
        ..Action::default()
    }
}
