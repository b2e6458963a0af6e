//! Describes the console's actions on the events or held records that an operator has selected in a
//! list.
//!
//! These descriptions are incomplete: an action's `path` is only the API collection that the rows
//! belong to, and its CLI `command` lacks their ids. The module `selected` adds both for each row.

use crate::console::action::{Action, Button, missing};
use crate::inbox::console::record_actions;
use application_core::operator::Principal;
use domain_core::delivery::Disposition;
use domain_core::inbox::Resume;
use domain_core::permission::Permission;
use serde_json::json;

/// The actions on selected events for which `offered` holds.
pub(crate) fn actions_on_selected_events(
    principal: &Principal,
    offered: impl Fn(Disposition) -> bool,
) -> Vec<Action> {
    let all = [
        Button {
            decision: Disposition::Requeue,
            word: "requeue",
            name: "Requeue selected",
            effect: "Sends the selected events again, unchanged. Consumers may receive duplicates.",
        },
        Button {
            decision: Disposition::Hold,
            word: "hold",
            name: "Hold selected",
            effect: "Stops the selected events and the later events of their aggregates until an operator resolves them.",
        },
        Button {
            decision: Disposition::Skip,
            word: "skip",
            name: "Skip selected",
            effect: "Abandons the selected events permanently and releases the events parked behind them.",
        },
        Button {
            decision: Disposition::AcceptLegacy,
            word: "accept",
            name: "Accept selected",
            effect: "Marks the selected events as published, although no acknowledgement was recorded.",
        },
    ];

    all.into_iter()
        .filter(|button| offered(button.decision))
        .map(|Button { decision: disposition, word, name, effect }| Action {
            word,
            name,
            effect: effect.to_owned(),
            unavailable: missing(principal, Permission::of(disposition)),
            destructive: disposition.is_destructive(),
            approval: disposition.is_destructive(),
            path: "/outbox".to_owned(),
            body: json!({ "disposition": disposition.as_str() }),
            command: format!("countersign events {word}"),
            confirmation: super::event_actions::confirmation(disposition),
            ..Action::default()
        })
        .collect()
}

/// The actions on selected held records.
pub(crate) fn actions_on_selected_records(principal: &Principal) -> Vec<Action> {
    let all = [
        Button {
            decision: Resume::Retry,
            word: "retry",
            name: "Retry selected",
            effect: "Retries the selected records, then the later records with the same keys.",
        },
        Button {
            decision: Resume::Skip,
            word: "skip",
            name: "Skip selected",
            effect: "Abandons the selected records permanently and releases the later records with the same keys.",
        },
    ];

    let action = |Button { decision, word, name, effect }: Button<Resume>| Action {
        word,
        name,
        effect: effect.to_owned(),
        unavailable: missing(principal, record_actions::required_permissions(decision)),
        destructive: decision == Resume::Skip,
        approval: decision == Resume::Skip,
        path: "/inbox".to_owned(),
        body: json!({ "disposition": decision.as_str() }),
        command: format!("countersign inbox {word}"),
        confirmation: record_actions::confirmation(decision),
        ..Action::default()
    };
    all.map(action).into()
}
