//! Describes the console's forms that preview, approve, apply and cancel the erasure of an
//! aggregate or a tenant.

use crate::console::action::{Action, Field, Input, PREVIEWED, field, missing};
use crate::console::context::segment;
use crate::console::page::{count, quantity};
use application_core::operator::Principal;
use application_core::shell;
use domain_core::permission::Permission;
use library_operator_api::erasure::Erasure;
use serde_json::json;

/// The permissions that every step of an erasure requires.
const NEEDED: &[Permission] = &[Permission::Dispose, Permission::Destroy];

/// Previews a new erasure.
pub(crate) fn erasure_preview(principal: &Principal) -> Action {
    let optional = |name, label, hint, option| field(name, label, hint, option).optional();
    Action {
        word: "preview",
        name: "Preview an erasure",
        effect: "Counts the events and held records of an aggregate or a tenant. \
                 Nothing is deleted until a second operator approves. \
                 The audit log is permanent, so keep personal data out of the reason."
            .to_owned(),
        unavailable: missing(principal, NEEDED),
        destructive: true,
        confirmation: PREVIEWED,
        path: "/erasures".to_owned(),
        fields: vec![
            optional(
                "aggregate",
                "Aggregate id",
                "Its id, or its type and id, such as order 42. Leave blank to erase a whole tenant.",
                "--aggregate",
            ),
            optional(
                "aggregateType",
                "Aggregate type",
                "Optional. Needed if several types use the same id.",
                "--aggregate-type",
            ),
            optional(
                "tenant",
                "Tenant",
                "With an aggregate id, only that tenant's aggregate.",
                "--tenant",
            ),
        ],
        command: "countersign events erase".to_owned(),
        ..Action::default()
    }
}

/// The steps of an erasure that its state allows, for its page.
pub(crate) fn offered_steps(principal: &Principal, erasure: &Erasure) -> Vec<Action> {
    let mut steps = erasure_steps(principal, erasure);
    match erasure.state.as_str() {
        "COUNTING" | "PREVIEWED" => {}
        "APPROVED" => steps.retain(|step| step.word != "approve"),
        _ => steps.clear(),
    }
    steps
}

/// All steps of an erasure, for their forms. A form that is submitted again must reach the API,
/// although the first submission has changed the state.
pub(crate) fn erasure_steps(principal: &Principal, erasure: &Erasure) -> Vec<Action> {
    let id = &erasure.erasure_id;
    // `word` ends the form's URL, and is the CLI subcommand and, in capitals, the API's step.
    // `name` labels the button, `effect` explains it, and `confirmation` follows its success.
    let step = |word: &'static str, name, effect: &str, confirmation| Action {
        word,
        name,
        effect: effect.to_owned(),
        confirmation,
        unavailable: missing(principal, NEEDED).or_else(|| obstacle(principal, erasure, word)),
        path: format!("/erasures/{}/steps", segment(id)),
        body: json!({ "step": word.to_uppercase() }),
        command: shell::command(&format!("erasures {word}"), id),
        ..Action::default()
    };

    let deletes = format!(
        "Permanently deletes {} and {}, and any that were added since the preview.",
        quantity(&count(erasure.preview.events), "events"),
        quantity(&count(erasure.preview.held_records), "stored consumer records"),
    );
    vec![
        step(
            "approve",
            "Approve",
            "Approves the erasure. A different operator then starts it.",
            "Approved. A different operator must start it.",
        ),
        Action {
            destructive: true,
            fields: vec![undelivered_field()],
            ..step("apply", "Erase", &deletes, "Started the erasure.")
        },
        step(
            "cancel",
            "Cancel",
            "Withdraws the request. Nothing is deleted.",
            "Cancelled the erasure.",
        ),
    ]
}

/// Why the principal cannot take a step now.
fn obstacle(principal: &Principal, erasure: &Erasure, step: &str) -> Option<String> {
    let is_requester = principal.name.is_person(&erasure.requested_by);
    let is_approver =
        erasure.approved_by.as_ref().is_some_and(|name| principal.name.is_person(name));
    let reason = match (erasure.state.as_str(), step) {
        ("COUNTING" | "PREVIEWED" | "APPROVED", "cancel") => return None,
        ("COUNTING", _) => "the preview is still counting",
        ("PREVIEWED", "approve") if is_requester => {
            "you requested it, so another operator must approve"
        }
        ("PREVIEWED", "apply") => "a second operator must approve it first",
        ("APPROVED", "apply") if is_approver => {
            "you approved it, so another operator must start it"
        }
        ("PREVIEWED", "approve") | ("APPROVED", "apply") => return None,
        (state, _) => return Some(format!("it is {}", state.to_lowercase())),
    };
    Some(reason.to_owned())
}

pub(super) fn undelivered_field() -> Field {
    Field {
        input: Input::Flag,
        read: |input| (input == "true").into(),
        ..field(
            "discardUndelivered",
            "Discard undelivered events",
            "Also erase events that are pending, or that a subscription has not finished. Otherwise nothing is erased while there are any.",
            "--discard-undelivered",
        )
        .optional()
    }
}
