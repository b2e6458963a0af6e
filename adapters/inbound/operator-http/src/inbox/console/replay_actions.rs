//! Describes the console's actions on a replay: the preview, and the steps after it. The API calls
//! reprocessing `anew`.

use crate::console::action::steps::Steps;
use crate::console::action::{
    Action, Field, Input, LinkedAction, PREVIEWED, TIME_HINT, field, missing, number,
};
use crate::console::context::{Params, segment, url};
use crate::console::page::{count, quantity};
use crate::console::suggestions::Known;
use crate::console::words;
use crate::inbox::api::replay::ReplayLine;
use application_core::operator::Principal;
use application_core::shell;
use domain_core::delivery::Disposition;
use domain_core::permission::Permission;
use library_operator_api::dead_letters::DeadLetterLine;
use serde_json::Value;

/// Reprocessing needs the same permissions as skipping an event.
fn required_permissions(reprocess: bool) -> &'static [Permission] {
    Permission::of(if reprocess { Disposition::Skip } else { Disposition::Requeue })
}

/// Previews a new replay.
pub(crate) fn replay_preview(principal: &Principal, params: &Params) -> Action {
    let reprocess = params.get("anew").is_some();
    let events = params.get("events").unwrap_or_default();
    let mut command = shell::command("replay count", params.get("consumer").unwrap_or("CONSUMER"));
    if reprocess {
        command = shell::with_flags(&command, "--reprocess");
    }
    for event in events.split_whitespace() {
        command = shell::with_flags(&command, &shell::option("--event", event));
    }

    Action {
        word: "count",
        name: "Preview a replay",
        effect: "The consumer counts the matching events without applying them. \
                 You can then start or cancel the replay."
            .to_owned(),
        unavailable: missing(principal, required_permissions(reprocess)),
        confirmation: PREVIEWED,
        path: "/replays".to_owned(),
        fields: preview_fields(),
        command,
        ..Action::default()
    }
}

/// Previews the replay of the topic that has a consumer's dead `letter`, or of one `event` in it.
/// The form has these filled in.
pub(crate) fn dead_letter_replay(
    principal: &Principal,
    consumer: &str,
    letter: &DeadLetterLine,
    event: Option<&str>,
) -> LinkedAction {
    let mut filled = vec![("consumer", consumer)];
    filled.extend(letter.topic.as_deref().map(|topic| ("topic", topic)));
    filled.extend(event.map(|id| ("events", id)));

    let action = Action {
        name: if event.is_some() { "Replay dead letter" } else { "Replay dead letters" },
        effect: "Previews a replay from the dead-letter topic. Fix the cause first.".to_owned(),
        ..replay_preview(principal, &Params::default())
    };
    LinkedAction { form_url: url("/console/replays/count", &filled), action }
}

/// Each field has its name in the API request, its label, its hint and its CLI flag. The flag is
/// empty for those that [`replay_preview`] puts into the command itself.
fn preview_fields() -> Vec<Field> {
    vec![
        field("consumer", "Consumer", "Its name in the profile.", "")
            .suggesting(Known::Subscription),
        field("topic", "Topic", "The topic that it consumes, or its dead-letter topic.", "--topic")
            .suggesting(Known::Topic),
        field("since", "Written at or after", TIME_HINT, "--since").optional(),
        field("until", "Written before", "Optional.", "--until").optional(),
        field("contract", "Contract", "Leave blank for all contracts.", "--contract")
            .suggesting(Known::Contract)
            .optional(),
        number(
            "payloadVersion",
            "Payload version",
            "Optional. Requires a contract.",
            "--payload-version",
        ),
        number("partition", "Partition", "Leave blank for all partitions.", "--partition"),
        number("begin", "Start offset", "Optional and inclusive. Requires a partition.", "--from"),
        number("end", "End offset", "Optional and exclusive. Requires a partition.", "--to"),
        Field {
            read: |ids| ids.split_whitespace().collect::<Vec<_>>().into(),
            ..field("events", "Event ids", "Optional. Up to 100, separated by spaces.", "")
                .optional()
        },
        Field {
            input: Input::choice([
                ("", "Ignore them; apply only missing events"),
                ("true", "Reprocess them; needs a second operator's approval"),
            ]),
            // A blank choice is not sent, so any value means yes.
            read: |_| Value::Bool(true),
            ..field("anew", "Events that were already applied", "", "").optional()
        },
        number(
            "rate",
            "Rate limit",
            "Maximum records per second for each process. Leave blank for no limit.",
            "--rate",
        ),
    ]
}

/// The steps of a replay.
pub(crate) fn replay_steps(replay: &ReplayLine) -> Steps<'_> {
    let reprocess = replay.reprocesses();
    let unapproved = reprocess && replay.approver.is_none();
    let waiting_message =
        |cause: Option<&String>| cause.map(|cause| format!("waiting for {cause}"));

    let uncounted = replay.matched.is_none();
    Steps {
        id: &replay.id,
        state: &replay.state,
        needed: required_permissions(reprocess),
        needs_approver: reprocess,
        approves_when_paused: false,
        requester: replay.requested_by.as_deref(),
        approver: replay.approver.as_deref(),
        approve_effect: "Approves reprocessing events that were already applied.",
        start_effect: format!(
            "Delivers {} to {}.",
            quantity(&count(replay.to_deliver.or(replay.matched).unwrap_or(0)), "events"),
            words::consumer(&replay.consumer)
        ),
        start_word: "begin",
        uncounted: waiting_message(replay.waits_for.as_ref().filter(|_| uncounted)),
        unapproved: waiting_message(replay.waits_for.as_ref().filter(|_| unapproved)),
        path: format!("/replays/{}/steps", segment(&replay.id)),
        group: "replay",
    }
}
