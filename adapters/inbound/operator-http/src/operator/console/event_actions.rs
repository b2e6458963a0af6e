//! Describes the console's actions on one event. Each state change carries `seen`, the
//! `GENERATION.VERSION` that the operator saw, so that the API rejects it if the event has changed
//! since.

use crate::console::action::{Action, field, missing};
use crate::console::context::Params;
use crate::console::page::at_least;
use crate::console::reads::PAYLOAD;
use crate::console::words::label;
use application_core::operator::Principal;
use application_core::shell;
use domain_core::delivery::{Disposition, State};
use domain_core::permission::Permission;
use library_operator_api::view::EventDetails;
use serde_json::json;

/// The API stops counting parked events at this number.
const COUNT_LIMIT: u64 = 1_000;

/// Every action on the event, including those that are unavailable now. A submitted form's `params`
/// have the version that was shown; otherwise the event's current version is used.
pub(crate) fn actions_on_event(
    principal: &Principal,
    event: &EventDetails,
    params: &Params,
) -> Vec<Action> {
    let seen = params
        .get("seen")
        .map(str::to_owned)
        .unwrap_or_else(|| format!("{}.{}", event.delivery_generation, event.row_version));

    let state = State::from_name(&event.state);
    let decisions = Disposition::ALL
        .iter()
        .map(|disposition| state_change(principal, event, state, *disposition, &seen));
    decisions
        .chain([place_legal_hold(principal, event), remove_legal_hold(principal, event)])
        .chain([read_payload(principal, Stage::Outbox, &event.event_id, &event.sensitivity)])
        .collect()
}

/// Where an event is stored.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    Scheduled,
    Outbox,
}

/// The action that reads a payload.
pub(crate) fn read_payload(
    principal: &Principal,
    stage: Stage,
    id: &str,
    sensitivity: &str,
) -> Action {
    let (api_collection, cli_group) = match stage {
        Stage::Scheduled => ("scheduled", "scheduled"),
        Stage::Outbox => ("outbox", "events"),
    };

    Action {
        word: PAYLOAD,
        name: "Read payload",
        effect: format!(
            "Shows the payload, which its contract classifies as {sensitivity}. The read is recorded in the audit log."
        ),
        unavailable: missing(principal, &[Permission::Payload]),
        path: format!("/{api_collection}/{id}/payload"),
        command: shell::command(&format!("{cli_group} payload"), id),
        ..Action::default()
    }
}

/// The action that changes the event's state. Later events of its aggregate are *parked* behind a
/// failed event until it is resolved.
fn state_change(
    principal: &Principal,
    event: &EventDetails,
    state: Option<State>,
    decision: Disposition,
    seen: &str,
) -> Action {
    let releases_parked = match event.blocks {
        0 => String::new(),
        1 => " and releases the event parked behind it".to_owned(),
        parked => {
            format!(" and releases the {} events parked behind it", at_least(parked, COUNT_LIMIT))
        }
    };

    let (word, name, effect) = match decision {
        Disposition::Requeue => (
            "requeue",
            "Requeue",
            format!(
                "Sends the same event again{releases_parked}. Consumers may receive a duplicate."
            ),
        ),
        Disposition::Hold => (
            "hold",
            "Hold",
            "Stops this event and the later events of its aggregate until an operator resolves it."
                .to_owned(),
        ),
        Disposition::Skip => {
            ("skip", "Skip", format!("Abandons this event permanently{releases_parked}."))
        }
        Disposition::Compensate => (
            "compensate",
            "Compensate",
            format!("Replaces this event with another{releases_parked}."),
        ),
        Disposition::AcceptLegacy => (
            "accept",
            "Accept",
            "Marks this event as published, although no acknowledgement was recorded.".to_owned(),
        ),
    };

    let compensating = field(
        "compensatingEventId",
        "Replacement event id",
        "A valid event of the same tenant whose causation_id is this event's id.",
        "--with",
    );

    let (generation, row_version) = seen.split_once('.').unwrap_or_default();
    // A malformed version becomes one that the API rejects.
    let number = |text: &str| text.parse::<i64>().unwrap_or(-1);
    let possible = state.and_then(|state| state.after(decision)).is_some();

    Action {
        word,
        name,
        effect,
        unavailable: if possible {
            missing(principal, Permission::of(decision))
        } else {
            Some(format!("the event is {}", label(&event.state).to_lowercase()))
        },
        destructive: decision.is_destructive(),
        approval: decision.is_destructive(),
        seen: seen.to_owned(),
        path: format!("/outbox/{}/dispositions", event.event_id),
        body: json!({
            "disposition": decision.as_str(),
            "deliveryGeneration": number(generation),
            "rowVersion": number(row_version),
        }),
        fields: match decision {
            Disposition::Compensate => vec![compensating],
            _ => Vec::new(),
        },
        command: shell::command(&format!("events {word}"), format!("{}@{seen}", event.event_id)),
        confirmation: confirmation(decision),
    }
}

/// What has become of an event after a decision.
pub(super) fn confirmation(decision: Disposition) -> &'static str {
    match decision {
        Disposition::Requeue => "Queued the event for the relay.",
        Disposition::Hold => "Put the event on hold.",
        Disposition::Skip => "Skipped the event.",
        Disposition::Compensate => "Replaced the event.",
        Disposition::AcceptLegacy => "Accepted the event as published.",
    }
}

fn place_legal_hold(principal: &Principal, event: &EventDetails) -> Action {
    Action {
        word: "keep",
        name: "Place legal hold",
        effect: "Exempts this event from deletion by retention.".to_owned(),
        unavailable: missing(principal, &[Permission::Control]),
        path: format!("/outbox/{}/legal-hold", event.event_id),
        body: json!({ "held": true }),
        command: shell::command("events place-legal-hold", &event.event_id),
        confirmation: "Placed the legal hold.",
        ..Action::default()
    }
}

fn remove_legal_hold(principal: &Principal, event: &EventDetails) -> Action {
    Action {
        word: "release",
        name: "Remove legal hold",
        effect: "Allows retention to delete this event once it is old enough.".to_owned(),
        unavailable: missing(principal, &[Permission::Control]),
        path: format!("/outbox/{}/legal-hold", event.event_id),
        body: json!({ "held": false }),
        command: shell::command("events remove-legal-hold", &event.event_id),
        confirmation: "Removed the legal hold.",
        ..Action::default()
    }
}
