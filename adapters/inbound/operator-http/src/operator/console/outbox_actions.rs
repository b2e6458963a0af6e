//! Describes the console's actions on the outbox as a whole. A *rebind* reassigns pending events to
//! a topic's current partitions.
//!
//! Form URLs and request members use the API's names: `fence` and `lift` pause and unpause,
//! `raised` means paused, `SCOPE` is an aggregate, `admission` is the route of a freeze, and
//! `resume` unfreezes. A field has its name in the request, its label, its hint and its CLI flag.

use crate::console::action::{Action, Field, Input, field, missing, missing_or_limited};
use crate::console::context::Params;
use crate::console::suggestions::Known;
use application_core::operator::Principal;
use application_core::shell::quoted;
use domain_core::authority::Authority;
use domain_core::permission::Permission;
use library_operator_api::view::{OutboxStatus, PauseLine};
use serde_json::json;

const NEEDED: &[Permission] = &[Permission::Control];

/// The actions that the overview offers: pausing, and undoing a pause or a freeze.
pub(crate) fn actions_on_outbox(principal: &Principal, status: &OutboxStatus) -> Vec<Action> {
    let params = Params::default();
    let mut actions = vec![pause(principal, &params), unpause(principal, status, &params)];
    actions.extend(status.frozen.then(|| unfreeze(principal, status)));
    actions
}

/// The actions that only the Controls page offers, because they are rarely needed and can stop
/// applications.
pub(super) fn controls(principal: &Principal, status: &OutboxStatus) -> Vec<Action> {
    let admission =
        if status.frozen { unfreeze(principal, status) } else { freeze(principal, status) };
    vec![rebind(principal), admission, switch_authority(principal, status, &Params::default())]
}

/// Every action, whatever the state, with the values of its form.
pub(super) fn forms(principal: &Principal, status: &OutboxStatus, params: &Params) -> Vec<Action> {
    vec![
        pause(principal, params),
        unpause(principal, status, params),
        rebind(principal),
        freeze(principal, status),
        unfreeze(principal, status),
        switch_authority(principal, status, params),
    ]
}

fn pause(principal: &Principal, params: &Params) -> Action {
    let kinds = [
        ("EVERYTHING", "The whole outbox"),
        ("DESTINATION", "A destination"),
        ("SCOPE", "An aggregate"),
    ];
    let hint = "The destination's name, or the aggregate's id. Leave blank for the whole outbox.";
    let tenant_hint = "Only for an aggregate whose id several tenants have.";
    let kind = params.get("kind").unwrap_or("EVERYTHING");
    let target = PauseLine::new(kind, params.get("name").unwrap_or("NAME"));
    Action {
        word: "fence",
        name: "Pause outbox publishing",
        effect:
            "Stops publishing to the broker for a destination, an aggregate or the whole outbox. \
                 Appends continue, and so do subscriptions and their retries."
                .to_owned(),
        confirmation: "Paused publishing. Appends continue.",
        unavailable: missing(principal, NEEDED),
        path: "/fences".to_owned(),
        body: json!({ "raised": true }),
        fields: vec![
            Field { input: Input::choice(kinds), ..field("kind", "Target", "", "") },
            field("name", "Name", hint, "").suggesting(Known::Destination).optional(),
            field("tenant", "Tenant", tenant_hint, "--tenant").optional(),
        ],
        command: target.pause_command(),
        ..Action::default()
    }
}

/// Its form lists the active pauses, each as `KIND:NAME`. A link selects one by `kind` and `name`.
fn unpause(principal: &Principal, status: &OutboxStatus, params: &Params) -> Action {
    // The pause to remove is the submitted one, or else the linked one, or else the first.
    let linked = params.get("kind").map(|kind| (kind, params.get("name").unwrap_or_default()));
    let first = status.pauses.first().map(|pause| (&*pause.kind, &*pause.name));
    let chosen = params.get("pause").and_then(|value| value.split_once(':')).or(linked).or(first);
    let (kind, name) = chosen.unwrap_or(("EVERYTHING", ""));

    // The chosen pause is listed first, because a browser selects the first entry.
    let is_chosen = |pause: &PauseLine| pause.kind == kind && pause.name == name;
    let mut pauses = Vec::from_iter(&status.pauses);
    pauses.sort_by_key(|pause| !is_chosen(pause));
    let choices = pauses.iter().map(|pause| (format!("{}:{}", pause.kind, pause.name), pause));
    let obstacle = match pauses.first() {
        None => Some("no operator pause is active"),
        Some(pause) => (!is_chosen(pause)).then_some("this pause is no longer active"),
    };

    Action {
        word: "lift",
        name: "Unpause outbox publishing",
        effect: "Removes an operator pause, so that publishing resumes.".to_owned(),
        confirmation: "Removed the pause.",
        unavailable: missing(principal, NEEDED).or(obstacle.map(str::to_owned)),
        path: "/fences".to_owned(),
        body: json!({ "raised": false, "kind": kind, "name": name }),
        fields: vec![Field {
            input: Input::choice(choices),
            is_sent: false,
            ..field("pause", "Pause of", "", "")
        }],
        command: PauseLine::new(kind, name).unpause_command(),
        ..Action::default()
    }
}

fn rebind(principal: &Principal) -> Action {
    let hint = "Its name in the profile and the contracts.";
    Action {
        word: "rebind",
        name: "Rebind",
        effect: "Reassigns a destination's pending events to its topic's current partitions."
            .to_owned(),
        confirmation: "Reassigned the pending events.",
        unavailable: missing(principal, NEEDED),
        path: "/rebindings".to_owned(),
        body: json!({}),
        fields: vec![
            field("destination", "Destination", hint, "--destination")
                .suggesting(Known::Destination),
        ],
        command: "countersign outbox rebind".to_owned(),
        ..Action::default()
    }
}

fn freeze(principal: &Principal, status: &OutboxStatus) -> Action {
    let obstacle = status.frozen.then(|| "appends are frozen already".to_owned());
    Action {
        word: "freeze",
        name: "Freeze appends",
        effect: "Makes every append fail. Delivery continues, and so do transactions that append no event.".to_owned(),
        confirmation: "Froze the outbox. Every append fails until you unfreeze it.",
        unavailable: missing_or_limited(principal, NEEDED).or(obstacle),
        path: "/admission".to_owned(),
        body: json!({ "frozen": true }),
        command: "countersign outbox freeze".to_owned(),
        ..Action::default()
    }
}

fn unfreeze(principal: &Principal, status: &OutboxStatus) -> Action {
    let obstacle = (!status.frozen).then(|| "appends are not frozen".to_owned());
    Action {
        word: "resume",
        name: "Unfreeze appends",
        effect: "Allows applications to append events again.".to_owned(),
        confirmation: "Appends are accepted again.",
        unavailable: missing_or_limited(principal, NEEDED).or(obstacle),
        path: "/admission".to_owned(),
        body: json!({ "frozen": false }),
        command: "countersign outbox unfreeze".to_owned(),
        ..Action::default()
    }
}

/// The form keeps the epoch that was current when it was first shown.
fn switch_authority(principal: &Principal, status: &OutboxStatus, params: &Params) -> Action {
    let expected = params.get("seen").and_then(|epoch| epoch.parse().ok()).unwrap_or(status.epoch);
    let authority = quoted(params.get("authority").unwrap_or("AUTHORITY"));
    let choices = Input::choice(Authority::ALL.iter().map(|choice| (choice, choice)));
    let obstacle = (!status.frozen).then(|| "freeze appends first".to_owned());
    Action {
        word: "epoch",
        name: "Switch authority",
        effect: "Starts a new epoch in which another system is responsible for publishing."
            .to_owned(),
        confirmation: "Switched the authority. Appends fail until you unfreeze them.",
        unavailable: missing_or_limited(principal, NEEDED).or(obstacle),
        seen: expected.to_string(),
        path: "/epoch".to_owned(),
        body: json!({ "expected": expected }),
        fields: vec![Field {
            input: choices,
            ..field("authority", "New publishing authority", "", "")
        }],
        command: format!("countersign outbox epoch --expected {expected} {authority}"),
        ..Action::default()
    }
}
