//! Describes the console's forms for a bulk action: the preview, and the steps after it.

use super::bulk::verb;
use crate::console::action::steps::Steps;
use crate::console::action::{Action, Button, Field, PREVIEWED, missing, number};
use crate::console::context::Params;
use crate::console::page::{count, quantity};
use crate::inbox::console::filters::RECORD_FILTER;
use crate::inbox::console::record_actions::required_permissions;
use application_core::operator::Principal;
use application_core::shell;
use domain_core::delivery::Disposition;
use domain_core::failure::FailureClass;
use domain_core::inbox::Resume;
use domain_core::permission::Permission;
use library_operator_api::bulk::BulkProgress;
use serde_json::{Map, Value, json};

/// The event filters, as the API and the CLI name them.
pub(crate) const FILTER: [&str; 7] =
    ["state", "failure", "destination", "contract", "tenant", "before", "aggregate"];

/// The filters that are set, as CLI flags.
pub(crate) fn options(params: &Params, names: &[&str]) -> String {
    let chosen = names.iter().filter_map(|name| Some((name, params.get(name)?)));
    // `aggregateType` is the only name whose flag is spelled differently.
    let flag = |name: &str| format!("--{}", name.replace("Type", "-type"));
    chosen.map(|(name, text)| format!(" {}", shell::option(&flag(name), text))).collect()
}

/// Whether it is a requeue that would fail in the same way.
/// `failure` starts with the failure class.
pub(crate) fn is_futile(disposition: Disposition, failure: Option<&str>) -> bool {
    let class = failure.and_then(|failure| FailureClass::from_name(failure.split(':').next()?));
    disposition == Disposition::Requeue && class.is_some_and(FailureClass::is_permanent)
}

/// The fields that pace a bulk action.
pub(crate) fn pacing() -> Vec<Field> {
    vec![
        number(
            "canary",
            "Canary size",
            "Pause after this many so that you can check the result. Leave blank for no pause.",
            "--canary",
        ),
        number("rate", "Rate limit", "Maximum per second. Leave blank for no limit.", "--rate"),
    ]
}

/// The bulk actions for all events that match the filter, as far as `offered` holds.
pub(crate) fn actions_on_matching_events(
    principal: &Principal,
    params: &Params,
    offered: impl Fn(Disposition) -> bool,
) -> Vec<Action> {
    let chosen = FILTER.iter().filter_map(|name| Some((*name, params.get(name)?)));
    // The API takes lists of destinations and tenants.
    let events: Map<String, Value> = chosen
        .map(|(name, text)| match name {
            "destination" | "tenant" => (format!("{name}s"), json!([text])),
            _ => (name.to_owned(), text.into()),
        })
        .collect();

    let action =
        |Button { word, name, effect, decision: disposition }: Button<Disposition>| Action {
            word,
            name,
            effect: format!("{effect} You see a preview before anything changes."),
            unavailable: if is_futile(disposition, params.get("failure")) {
                Some("a requeue sends the same bytes, which would fail again".to_owned())
            } else {
                missing(principal, Permission::of(disposition))
            },
            destructive: disposition.is_destructive(),
            confirmation: PREVIEWED,
            path: "/bulk".to_owned(),
            body: json!({ "disposition": disposition.as_str(), "events": events }),
            fields: pacing(),
            command: format!("countersign events {word} --all{}", options(params, &FILTER)),
            ..Action::default()
        };

    let all = [
        Button {
            word: "requeue",
            name: "Requeue all",
            effect: "Sends the matching events again, unchanged.",
            decision: Disposition::Requeue,
        },
        Button {
            word: "hold",
            name: "Hold all",
            effect: "Puts the matching events on hold until an operator resolves them.",
            decision: Disposition::Hold,
        },
        Button {
            word: "skip",
            name: "Skip all",
            effect: "Abandons the matching events permanently. One operator must approve, and a different one start it.",
            decision: Disposition::Skip,
        },
    ];
    let all = all.into_iter().filter(|button| offered(button.decision));
    all.map(action).collect()
}

/// The bulk actions for the held records that match the filter. The parameter `seen` is the time at
/// which the form was first shown, and records that were held later are left out.
pub(crate) fn actions_on_matching_records(principal: &Principal, params: &Params) -> Vec<Action> {
    let filter = params.only(&RECORD_FILTER).with("before", params.get("seen"));
    // The empty prefix selects every parameter.
    let records =
        Map::from_iter(filter.with_prefix("").map(|(name, text)| (name.to_owned(), text.into())));
    let action = |Button { word, name, effect, decision }: Button<Resume>| Action {
        word,
        name,
        effect: effect.to_owned(),
        unavailable: missing(principal, required_permissions(decision)),
        destructive: decision == Resume::Skip,
        approval: false,
        seen: params.get("seen").unwrap_or_default().to_owned(),
        confirmation: if decision == Resume::Retry { "Started the retry." } else { PREVIEWED },
        path: "/inbox/selections".to_owned(),
        body: json!({ "disposition": decision.as_str(), "records": records }),
        fields: pacing(),
        command: format!("countersign inbox {word} --all{}", options(params, &RECORD_FILTER)),
    };

    let all = [
        Button {
            word: "retry",
            name: "Retry all",
            effect: "Retries the matching held records, then the later records with the same keys.",
            decision: Resume::Retry,
        },
        Button {
            word: "skip",
            name: "Skip all",
            effect: "Abandons the matching held records permanently. One operator must approve, and a different one start it.",
            decision: Resume::Skip,
        },
    ];
    all.map(action).into()
}

/// The steps of a bulk action.
pub(crate) fn bulk_steps(progress: &BulkProgress) -> Steps<'_> {
    let disposition = Disposition::from_name(&progress.disposition);
    let unapproved = progress.needs_approval() && progress.approver.is_none();

    let items = quantity(&count(progress.matched), progress.noun());
    // A *republish* sends delivered events again, and a *compensation* replaces failed events with
    // new ones. The texts explain the Approve and the Start button.
    let (approve_effect, start_effect) = match progress.republish {
        Some(_) => (
            "Approves sending events that are past their requeue horizon. Inboxes may have forgotten their ids and apply them twice.",
            format!("Sends {items} again, ahead of new events of their aggregates."),
        ),
        None if disposition == Some(Disposition::Compensate) => (
            match progress.to_version {
                Some(_) => {
                    "Approves replacing the selected events with their payloads under the new contract version. Every consumer must handle that version."
                }
                None => {
                    "Approves sending the selected events late, under new ids. No relay has recorded an attempt to send them."
                }
            },
            format!("Replaces {items}, and releases the events parked behind them in order."),
        ),
        None => (
            "Approves permanently abandoning the selected items.",
            format!(
                "Applies {} to {items}, with {} more parked behind.",
                verb(progress),
                count(progress.waiting)
            ),
        ),
    };

    Steps {
        id: &progress.bulk_id,
        state: &progress.state,
        needed: disposition.map_or(&[][..], Permission::of),
        needs_approver: progress.needs_approval(),
        approves_when_paused: unapproved && progress.republish.is_some(),
        requester: None,
        approver: progress.approver.as_deref(),
        approve_effect,
        start_effect,
        start_word: "apply",
        uncounted: None,
        unapproved: unapproved.then(|| {
            "an operator other than the one who starts it must approve it first".to_owned()
        }),
        path: format!("/bulk/{}/steps", progress.bulk_id),
        group: "bulk",
    }
}
