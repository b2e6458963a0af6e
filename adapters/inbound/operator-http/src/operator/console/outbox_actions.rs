//! Actions on the outbox as a whole.

use crate::api::view::{OutboxStatus, PauseLine};
use crate::console::action::{Action, Field, field, missing, quoted};
use crate::console::context::Params;
use application_core::operator::Principal;
use domain_core::authority::Authority;
use domain_core::permission::Permission;
use serde_json::json;

pub(crate) fn about_outbox(who: &Principal, status: &OutboxStatus, params: &Params) -> Vec<Action> {
    let denied = missing(who, &[Permission::Control]);
    let for_all = denied.clone().or_else(|| {
        who.is_limited()
            .then(|| "your roles are limited to some destinations or tenants".to_owned())
    });
    let action = |word, name, effect: &str, unavailable, path: &str, body| Action {
        word,
        name,
        effect: effect.to_owned(),
        unavailable,
        destructive: false,
        approval: false,
        seen: String::new(),
        path: path.to_owned(),
        body,
        fields: Vec::new(),
        command: format!("countersign outbox {word}"),
    };
    let fence = |word, name, effect, unavailable: Option<String>, raised: bool| Action {
        fields: vec![
            Field {
                choices: vec![
                    ("DESTINATION", "A destination"),
                    ("SCOPE", "An aggregate"),
                    ("EVERYTHING", "The whole outbox"),
                ],
                ..field("kind", "Target", "", "")
            },
            Field {
                optional: true,
                ..field(
                    "name",
                    "Name",
                    "The destination's name, or the aggregate's ordering key. Leave blank for the whole outbox.",
                    "",
                )
            },
        ],
        command: pause_command(raised, params),
        ..action(
            word,
            name,
            effect,
            unavailable,
            "/fences",
            json!({ "raised": raised }),
        )
    };
    let nothing = status
        .fences
        .is_empty()
        .then(|| "no operator pause is active".to_owned());
    let admission = match status.frozen {
        false => action(
            "freeze",
            "Freeze appends",
            "Makes every append fail. Delivery continues, and so do transactions that append no event.",
            for_all.clone(),
            "/admission",
            json!({ "frozen": true }),
        ),
        true => Action {
            command: "countersign outbox unfreeze".to_owned(),
            ..action(
                "resume",
                "Unfreeze appends",
                "Allows applications to append events again.",
                for_all.clone(),
                "/admission",
                json!({ "frozen": false }),
            )
        },
    };
    let seen = params
        .get("seen")
        .and_then(|seen| seen.parse().ok())
        .unwrap_or(status.epoch);
    let thawed = (!status.frozen).then(|| "freeze appends first".to_owned());
    let epoch = Action {
        seen: seen.to_string(),
        fields: vec![Field {
            choices: Authority::ALL
                .iter()
                .map(|one| (one.as_str(), one.as_str()))
                .collect(),
            ..field("authority", "New publishing authority", "", "")
        }],
        command: format!(
            "countersign outbox epoch --expected {seen} {}",
            params
                .get("authority")
                .map_or_else(|| "AUTHORITY".to_owned(), quoted)
        ),
        ..action(
            "epoch",
            "Switch authority",
            "Starts a new epoch in which another system is responsible for publishing.",
            for_all.or(thawed),
            "/epoch",
            json!({ "expected": seen }),
        )
    };
    let rebind = Action {
        fields: vec![field(
            "destination",
            "Destination",
            "Its name in the profile and the contracts.",
            "--destination",
        )],
        ..action(
            "rebind",
            "Rebind",
            "Reassigns a destination's pending events to its topic's current partitions.",
            denied.clone(),
            "/rebindings",
            json!({}),
        )
    };
    vec![
        fence(
            "fence",
            "Pause delivery",
            "Stops delivery for a destination, an aggregate or the whole outbox. Appends continue.",
            denied.clone(),
            true,
        ),
        fence(
            "lift",
            "Unpause delivery",
            "Removes an operator pause, so that delivery resumes.",
            denied.or(nothing),
            false,
        ),
        rebind,
        admission,
        epoch,
    ]
}

/// The CLI command that pauses or unpauses the target in the form.
fn pause_command(raised: bool, params: &Params) -> String {
    let fence = PauseLine {
        kind: params.get("kind").unwrap_or_default().to_owned(),
        name: params.get("name").map_or_else(|| "NAME".to_owned(), quoted),
    };
    fence.command(raised)
}
