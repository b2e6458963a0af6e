//! The route that lists the audit log. Its `action` filter accepts a CLI command's name, and
//! translates that into the names under which the log stores actions.

pub(crate) use library_operator_api::audit::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Query, Who, instant};
use application_core::operator::actions::ActionKind;
use application_core::operator::ports::AuditCriteria;
use application_core::operator::ports::PageRequest;
use axum::Json;
use axum::extract::State;
use library_operator_api::approvals::AuditSearch;
use library_operator_api::audit::AuditPage;

const DEFAULT_LIMIT: u32 = 100;

/// An action's name in the audit log, and the CLI subcommands and aliases that perform it. Actions
/// of an [`ActionKind`] are not listed, because their *descriptor* declares both names.
const COMMANDS: &[(&str, &[&str])] = &[
    ("remediate_and_requeue", &["requeue", "retry", "unhold"]),
    ("skip_with_gap", &["skip"]),
    ("skip_held_record", &["skip"]),
    ("retry_held_record", &["retry", "requeue"]),
    ("accept_legacy", &["accept", "mark-published"]),
    ("hold_legally", &["place-legal-hold"]),
    ("end_legal_hold", &["remove-legal-hold"]),
    ("switch_epoch", &["epoch", "switch-authority"]),
    ("read_payload", &["payload"]),
    ("export_payload", &["export"]),
    ("read_failed_attempts", &["attempts"]),
    ("raise_fence", &["pause"]),
    ("lift_fence", &["unpause"]),
    ("resume", &["unfreeze"]),
    ("rebind", &["reassign"]),
    ("verify_topic", &["verify"]),
    ("select_republish", &["republish"]),
    ("request_erasure", &["erase"]),
    ("apply_bulk", &["start"]),
    ("replay", &["begin", "start"]),
];

/// The steps of these workflows are logged as the command and the workflow, such as `approve_bulk`.
const WORKFLOWS: [&str; 4] = ["bulk", "replay", "erasure", "cutover"];

/// Commands that are also an action's name in the log.
/// As filters they mean only that action.
const EXACT: [&str; 3] = ["hold", "compensate", "resume"];

/// List audited actions, including denied ones
#[utoipa::path(get, path = "/internal/operations/messaging/audit", tag = "audit", params(AuditSearch),
    responses((status = OK, description = "A page of audit rows", body = AuditPage)), security(("token" = ["outbox:audit"])))]
pub(crate) async fn audit(
    State(api): State<Api>,
    Who(principal): Who,
    Query(query): Query<AuditSearch>,
) -> Result<Json<AuditPage>, ApiError> {
    let criteria = AuditCriteria {
        subjects: query.subject.map(|subject| vec![subject]),
        operator: query.operator,
        actions: query.action.as_deref().map(stored_names),
        reference: query.reference,
        since: instant("since", query.since.as_deref())?,
        until: instant("until", query.until.as_deref())?,
    };

    let page = PageRequest {
        cursor: query.cursor.and_then(|cursor| cursor.parse().ok()),
        newest_first: query.first.as_deref() == Some("newest"),
        limit: query.limit.unwrap_or(DEFAULT_LIMIT),
    };

    let rows = api.search_audit(&principal, &criteria, page).await?;
    let approvals = api.approvals(&principal, &rows).await?;
    let is_full_page = rows.len() == page.limit as usize;
    let next = rows.last().filter(|_| is_full_page).map(|last| last.number);
    Ok(Json(AuditPage {
        rows: rows.into_iter().map(AuditLine::from).collect(),
        next_cursor: next.map(|next| next.to_string()),
        approvals: approvals.into_iter().map(Into::into).collect(),
    }))
}

/// The names in the audit log that a filter means: its own text, and the actions of the subcommands
/// with that name. A name that the log never uses is harmless, because it matches no row.
fn stored_names(action: &str) -> Vec<String> {
    let action = action.to_lowercase();
    if EXACT.contains(&action.as_str()) {
        return vec![action];
    }

    let listed = COMMANDS
        .iter()
        .filter(|(_, commands)| commands.contains(&action.as_str()))
        .map(|(name, _)| *name);
    let described = ActionKind::ALL
        .iter()
        .map(|kind| kind.descriptor())
        .filter(|descriptor| {
            let [_group, subcommand] = descriptor.command;
            subcommand == action
        })
        .map(|descriptor| descriptor.name);

    let mut names: Vec<_> = listed.chain(described).map(str::to_owned).collect();
    names.extend(WORKFLOWS.map(|workflow| format!("{action}_{workflow}")));
    names.push(action);
    names
}
