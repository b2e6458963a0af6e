//! The audit log.

pub use library_operator_api::audit::*;

use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Query, Who, instant};
use application_core::history::ports::search::{AuditCriteria, PageRequest};
use axum::Json;
use axum::extract::State;
use library_operator_api::approvals::{AuditResults, AuditSearch};

/// The default page size.
const LIMIT: u32 = 100;

/// The commands whose actions have another name in the audit log.
const COMMANDS: [(&str, &str); 15] = [
    ("requeue", "remediate_and_requeue"),
    ("skip", "skip_with_gap"),
    ("skip", "skip_held_record"),
    ("retry", "retry_held_record"),
    ("accept", "accept_legacy"),
    ("keep", "hold_legally"),
    ("release", "end_legal_hold"),
    ("place-legal-hold", "hold_legally"),
    ("remove-legal-hold", "end_legal_hold"),
    ("switch-authority", "switch_epoch"),
    ("payload", "read_payload"),
    ("pause", "raise_fence"),
    ("unpause", "lift_fence"),
    ("unfreeze", "resume"),
    ("epoch", "switch_epoch"),
];

/// List audited actions, including denied ones
#[utoipa::path(get, path = "/internal/operations/messaging/audit", tag = "audit", params(AuditSearch),
    responses((status = OK, description = "A page of audit rows", body = AuditResults)), security(("token" = ["outbox:audit"])))]
pub(crate) async fn audit(
    State(api): State<Api>,
    Who(who): Who,
    Query(query): Query<AuditSearch>,
) -> Result<Json<AuditResults>, ApiError> {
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
        limit: query.limit.unwrap_or(LIMIT),
    };
    let rows = api.search_audit(&who, &criteria, page).await?;
    let approvals = api.approvals(&who, &rows).await?;
    let full = rows.len() == page.limit as usize;
    let next = rows.last().filter(|_| full).map(|last| last.number);
    let page = AuditPage {
        rows: rows.into_iter().map(AuditLine::from).collect(),
        next_cursor: next.map(|next| next.to_string()),
    };
    Ok(Json(AuditResults::new(page, approvals)))
}

/// The values of `act` that a filter means: its own text, and the actions of the command with that name.
fn stored_names(action: &str) -> Vec<String> {
    let action = action.to_lowercase();
    let of_command = COMMANDS.iter().filter(|(command, _)| *command == action);
    let mut names: Vec<_> = of_command.map(|(_, name)| (*name).to_owned()).collect();
    names.push(action);
    names
}
