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

pub(crate) fn actions_on_event(
    who: &Principal,
    event: &EventDetails,
    params: &Params,
) -> Vec<Action> {
    let seen = params
        .get("seen")
        .map(str::to_owned)
        .unwrap_or_else(|| format!("{}.{}", event.delivery_generation, event.row_version));

    let state = State::from_name(&event.state);
    let decisions =
        Disposition::ALL.iter().map(|disposition| decision(who, event, state, *disposition, &seen));
    decisions
        .chain([true, false].map(|held| legal_hold(who, event, held)))
        .chain([read_payload(who, Stage::Outbox, &event.event_id, &event.sensitivity)])
        .collect()
}

/// Where an event is stored.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    Scheduled,
    Outbox,
}

/// The action that reads a payload.
/// `collection` is the event's API path, and `group` its CLI command.
pub(crate) fn read_payload(who: &Principal, stage: Stage, id: &str, sensitivity: &str) -> Action {
    let (collection, group) = match stage {
        Stage::Scheduled => ("scheduled", "scheduled"),
        Stage::Outbox => ("outbox", "events"),
    };

    Action {
        word: PAYLOAD,
        name: "Read payload",
        effect: format!(
            "Shows the payload, which its contract classifies as {sensitivity}. The read is recorded in the audit log."
        ),
        unavailable: missing(who, &[Permission::Payload]),
        path: format!("/{collection}/{id}/payload"),
        command: shell::command(&format!("{group} payload"), id),
        ..Action::default()
    }
}

fn decision(
    who: &Principal,
    event: &EventDetails,
    state: Option<State>,
    decision: Disposition,
    seen: &str,
) -> Action {
    let behind = match event.blocks {
        0 => String::new(),
        1 => " and releases the event parked behind it".to_owned(),
        some => format!(" and releases the {} events parked behind it", at_least(some, 1_000)),
    };

    let (word, name, effect) = match decision {
        Disposition::Requeue => (
            "requeue",
            "Requeue",
            format!("Sends the same event again{behind}. Consumers may receive a duplicate."),
        ),
        Disposition::Hold => (
            "hold",
            "Hold",
            "Stops this event and the later events of its aggregate until an operator resolves it."
                .to_owned(),
        ),
        Disposition::Skip => ("skip", "Skip", format!("Abandons this event permanently{behind}.")),
        Disposition::Compensate => {
            ("compensate", "Compensate", format!("Replaces this event with another{behind}."))
        }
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
    let number = |text: &str| text.parse::<i64>().unwrap_or(-1);
    let possible = state.and_then(|state| state.after(decision)).is_some();

    Action {
        word,
        name,
        effect,
        unavailable: if possible {
            missing(who, Permission::of(decision))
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

fn legal_hold(who: &Principal, event: &EventDetails, held: bool) -> Action {
    let (word, name, effect) = if held {
        ("keep", "Place legal hold", "Exempts this event from deletion by retention.")
    } else {
        (
            "release",
            "Remove legal hold",
            "Allows retention to delete this event once it is old enough.",
        )
    };

    Action {
        word,
        name,
        effect: effect.to_owned(),
        unavailable: missing(who, &[Permission::Control]),
        path: format!("/outbox/{}/legal-hold", event.event_id),
        body: json!({ "held": held }),
        command: shell::command(
            if held { "events place-legal-hold" } else { "events remove-legal-hold" },
            &event.event_id,
        ),
        confirmation: if held { "Placed the legal hold." } else { "Removed the legal hold." },
        ..Action::default()
    }
}
