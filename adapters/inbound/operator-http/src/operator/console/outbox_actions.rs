//! Actions on the outbox as a whole: pauses, rebinding, freezes and epoch changes.
//!
//! Form URLs and request members use the API's names: `fence` and `lift` pause and unpause,
//! and `resume` unfreezes.

use crate::console::action::{Action, Field, field, missing, missing_or_limited, quoted};
use crate::console::context::Params;
use application_core::operator::Principal;
use domain_core::authority::Authority;
use domain_core::permission::Permission;
use library_operator_api::view::{OutboxStatus, PauseLine};
use serde_json::{Value, json};

/// The actions that the overview offers: pausing, and undoing a pause or a freeze.
pub(crate) fn actions_on_outbox(
    who: &Principal,
    status: &OutboxStatus,
    params: &Params,
) -> Vec<Action> {
    let denied = missing(who, &[Permission::Control]);
    let not_paused = status.pauses.is_empty().then(|| "no operator pause is active".to_owned());
    let mut actions = vec![
        unless(denied.clone(), set_paused(true, params)),
        unless(denied.or(not_paused), set_paused(false, params)),
    ];
    if status.frozen {
        actions.push(unless(denied_globally(who), set_frozen(false)));
    }
    actions
}

/// The actions that only the Controls page offers, because they are rarely needed and can stop
/// applications.
pub(super) fn controls(who: &Principal, status: &OutboxStatus, params: &Params) -> Vec<Action> {
    let not_frozen = (!status.frozen).then(|| "freeze appends first".to_owned());
    vec![
        unless(missing(who, &[Permission::Control]), rebind()),
        unless(denied_globally(who), set_frozen(!status.frozen)),
        unless(denied_globally(who).or(not_frozen), switch_authority(status, params)),
    ]
}

fn denied_globally(who: &Principal) -> Option<String> {
    missing_or_limited(who, &[Permission::Control])
}

fn unless(unavailable: Option<String>, action: Action) -> Action {
    Action { unavailable, ..action }
}

fn set_paused(paused: bool, params: &Params) -> Action {
    let (word, name, effect) = if paused {
        (
            "fence",
            "Pause outbox publishing",
            "Stops publishing to the broker for a destination, an aggregate or the whole outbox. \
             Appends continue, and so do subscriptions and their retries.",
        )
    } else {
        (
            "lift",
            "Unpause outbox publishing",
            "Removes an operator pause, so that publishing resumes.",
        )
    };

    let target = PauseLine {
        kind: params.get("kind").unwrap_or_default().to_owned(),
        name: params.get("name").map_or_else(|| "NAME".to_owned(), quoted),
    };

    let kind = Field {
        choices: vec![
            ("DESTINATION", "A destination"),
            ("SCOPE", "An aggregate"),
            ("EVERYTHING", "The whole outbox"),
        ],
        ..field("kind", "Target", "", "")
    };

    let hint = "The destination's name, or the aggregate's ordering key. Leave blank for the whole outbox.";
    let target_name = field("name", "Name", hint, "").optional();
    Action {
        fields: vec![kind, target_name],
        command: target.command(paused),
        ..action(word, name, effect, "/fences", json!({ "raised": paused }))
    }
}

fn rebind() -> Action {
    let effect = "Reassigns a destination's pending events to its topic's current partitions.";
    let hint = "Its name in the profile and the contracts.";
    Action {
        fields: vec![field("destination", "Destination", hint, "--destination")],
        ..action("rebind", "Rebind", effect, "/rebindings", json!({}))
    }
}

fn set_frozen(frozen: bool) -> Action {
    let (word, subcommand, name, effect) = if frozen {
        (
            "freeze",
            "freeze",
            "Freeze appends",
            "Makes every append fail. Delivery continues, and so do transactions that append no event.",
        )
    } else {
        ("resume", "unfreeze", "Unfreeze appends", "Allows applications to append events again.")
    };

    Action {
        command: format!("countersign outbox {subcommand}"),
        ..action(word, name, effect, "/admission", json!({ "frozen": frozen }))
    }
}

/// The form keeps the epoch that was current when it was first shown.
fn switch_authority(status: &OutboxStatus, params: &Params) -> Action {
    let expected = params.get("seen").and_then(|epoch| epoch.parse().ok()).unwrap_or(status.epoch);
    let authority = params.get("authority").map_or_else(|| "AUTHORITY".to_owned(), quoted);
    let choices = Authority::ALL.iter().map(|choice| (choice.as_str(), choice.as_str()));
    let effect = "Starts a new epoch in which another system is responsible for publishing.";

    Action {
        seen: expected.to_string(),
        fields: vec![Field {
            choices: choices.collect(),
            ..field("authority", "New publishing authority", "", "")
        }],
        command: format!("countersign outbox epoch --expected {expected} {authority}"),
        ..action("epoch", "Switch authority", effect, "/epoch", json!({ "expected": expected }))
    }
}

/// An available, non-destructive action without fields of its own.
fn action(word: &'static str, name: &'static str, effect: &str, path: &str, body: Value) -> Action {
    Action {
        word,
        name,
        effect: effect.to_owned(),
        path: path.to_owned(),
        body,
        command: format!("countersign outbox {word}"),
        ..Action::default()
    }
}
