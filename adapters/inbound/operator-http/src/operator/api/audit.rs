//! The route that lists the audit log. Its filters accept what the console and the CLI show, and
//! translate that into the names and ordering keys that the log stores.
//!
//! Invariant: the log is permanent, so it never has a paused aggregate's id. That is read from the
//! aggregate's events, and disappears with them.

pub(crate) use library_operator_api::audit::*;

use super::pauses;
use crate::api::Api;
use crate::api::problem::ApiError;
use crate::api::request::{Query, Who, instant};
use application_core::operator::actions::ActionKind;
use application_core::operator::ports::AuditCriteria;
use application_core::operator::ports::PageRequest;
use application_core::operator::{Denial, Principal};
use axum::Json;
use axum::extract::State;
use domain_core::hashing::PartitionKey;
use domain_core::permission::Permission;
use library_operator_api::action_names::stored_as;
use library_operator_api::approvals::AuditSearch;
use library_operator_api::audit::AuditPage;
use library_operator_api::view::PauseLine;
use std::collections::BTreeSet;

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
    let subjects = match query.subject {
        Some(subject) => Some(stored_subjects(&api, &principal, subject).await?),
        None => None,
    };
    let criteria = AuditCriteria {
        subjects,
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

    // All denials are stored under one name, so those of a single action are selected here.
    let mut rows = Vec::from_iter(rows.into_iter().map(AuditLine::from));
    if let Some(title) = query.action.filter(|action| is_denial_title(action)) {
        rows.retain(|row| row.title().eq_ignore_ascii_case(&title));
    }

    Ok(Json(AuditPage {
        aggregates: aggregates(&api, &principal, &rows).await?,
        rows,
        next_cursor: next.map(|next| next.to_string()),
        approvals: approvals.into_iter().map(Into::into).collect(),
    }))
}

/// The subjects in the audit log that a filter means: its own text, and the ordering keys of the
/// aggregates that it names.
async fn stored_subjects(
    api: &Api,
    principal: &Principal,
    subject: String,
) -> Result<Vec<String>, Denial> {
    let mut subjects = Vec::new();
    if principal.may(Permission::Read) {
        let keys = pauses::ordering_keys(api, principal, &subject).await?;
        subjects.extend(keys.iter().map(|key| key.as_str().to_owned()));
    }

    subjects.push(subject);
    Ok(subjects)
}

/// The known aggregates of the rows whose subjects are ordering keys.
async fn aggregates(
    api: &Api,
    principal: &Principal,
    rows: &[AuditLine],
) -> Result<Vec<PauseLine>, Denial> {
    if !principal.may(Permission::Read) {
        return Ok(Vec::new());
    }

    let subjects = rows.iter().map(|row| row.subject.as_str());
    let keys = BTreeSet::from_iter(subjects.filter(|key| PartitionKey::from_stored(key).is_ok()));
    let mut pauses = pauses::of_keys(api, principal, keys).await?;
    pauses.retain(|pause| pause.aggregate.is_some());
    Ok(pauses)
}

fn is_denial_title(action: &str) -> bool {
    action.get(..DENIED_PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(DENIED_PREFIX))
}

/// The names in the audit log that a filter means: its own text, and the actions with that label or
/// subcommand. A name that the log never uses is harmless, because it matches no row.
fn stored_names(action: &str) -> Vec<String> {
    if is_denial_title(action) {
        return vec!["denied".to_owned()];
    }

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
    names.extend(stored_as(&action));
    names
}
