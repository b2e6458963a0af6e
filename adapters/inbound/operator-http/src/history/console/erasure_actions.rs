//! Describes the console's forms that preview, approve, apply and cancel the erasure of an
//! aggregate or a tenant.

use crate::console::action::{Action, FLAG, Field, field, missing};
use crate::console::context::segment;
use crate::console::page::{count, quantity};
use application_core::operator::Principal;
use domain_core::permission::Permission;
use library_operator_api::erasure::Erasure;
use serde_json::json;

const NEEDED: &[Permission] = &[Permission::Dispose, Permission::Destroy];

/// Previews a new erasure.
pub(crate) fn erasure_preview(who: &Principal) -> Action {
    let optional = |name, label, hint, option| field(name, label, hint, option).optional();
    Action {
        word: "preview",
        name: "Preview an erasure",
        effect: "Counts the events and held records of an aggregate or a tenant. \
                 Nothing is deleted until a second operator approves. \
                 The audit log is permanent, so keep personal data out of the reason."
            .to_owned(),
        unavailable: missing(who, NEEDED),
        destructive: true,
        path: "/erasures".to_owned(),
        fields: vec![
            optional(
                "aggregate",
                "Aggregate id",
                "Leave blank to erase a whole tenant.",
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

/// The next steps of an erasure.
pub(crate) fn erasure_steps(who: &Principal, erasure: &Erasure) -> Vec<Action> {
    let id = &erasure.erasure_id;
    let step = |word: &'static str, name, effect: String, blocked: Option<&str>| Action {
        word,
        name,
        effect,
        unavailable: missing(who, NEEDED).or(blocked.map(str::to_owned)),
        destructive: word == "apply",
        path: format!("/erasures/{}/steps", segment(id)),
        body: json!({ "step": word.to_uppercase() }),
        command: format!("countersign erasures {word} {id}"),
        ..Action::default()
    };

    let is_me = |name: &str| who.name.is_person(name);
    let (approve, apply) = match erasure.state.as_str() {
        "COUNTING" => {
            let counting = Some("the preview is still counting");
            (Some(counting), counting)
        }
        "PREVIEWED" => (
            Some(
                is_me(&erasure.requested_by)
                    .then_some("you requested it, so another operator must approve"),
            ),
            Some("a second operator must approve it first"),
        ),
        "APPROVED" => (
            None,
            erasure
                .approved_by
                .as_deref()
                .is_some_and(is_me)
                .then_some("you approved it, so another operator must start it"),
        ),
        _ => return Vec::new(),
    };

    let effect = "Approves the erasure. Another operator then starts it.";
    let approve = approve.map(|blocked| step("approve", "Approve", effect.to_owned(), blocked));
    let effect = format!(
        "Permanently deletes {} and {}, and any that were added since the preview.",
        quantity(&count(erasure.preview.events), "events"),
        quantity(&count(erasure.preview.held_records), "stored consumer records"),
    );
    let apply =
        Action { fields: vec![undelivered_field()], ..step("apply", "Erase", effect, apply) };
    let effect = "Withdraws the request. Nothing is deleted.";
    let cancel = step("cancel", "Cancel", effect.to_owned(), None);
    approve.into_iter().chain([apply, cancel]).collect()
}

fn undelivered_field() -> Field {
    Field {
        choices: FLAG.into(),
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
