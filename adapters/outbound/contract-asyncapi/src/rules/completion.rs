//! The COMPLETION phase of `bundle check`: validates the settings that say when an interaction has
//! enough results, and how its unfinished branches (its requests to individual peers) are
//! cancelled.

use crate::code::{COMPLETION_CANCEL, COMPLETION_MODE, COMPLETION_SUCCESS, COMPLETION_THRESHOLD};
use crate::finding::Findings;
use crate::fit::{Fit, Source};
use crate::model::{Model, OperationRef};
use crate::profile::{Completion, DispatchMode, Quorum};
use crate::rules::interactions::{self, Parts};
use crate::schema::{payload, required_field};

/// What an operation does with its message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Send,
    Receive,
}

pub(crate) fn check(model: &Model<'_>, findings: &mut Findings) {
    for parts in interactions::all(model) {
        let completion = &parts.interaction.completion;
        let mut add = |code, member: &str, reason: String| {
            findings.add(code, parts.at(format_args!("/completion{member}")), reason);
        };
        if let Some(reason) = mode(&parts, completion) {
            add(COMPLETION_MODE, "", reason);
        }

        let possible = match &completion.quorum {
            None => true,
            Some(Quorum::Count(count)) => *count > 0,
            Some(Quorum::Fraction { numerator, denominator }) => {
                0 < *numerator && numerator <= denominator
            }
        };

        if !possible {
            let reason =
                "The quorum must be a count of at least 1, or a fraction above 0 and at most 1.";
            add(COMPLETION_THRESHOLD, "/quorum", reason.to_owned());
        }

        if let (Some(success), Some(result)) = (&completion.success, &parts.result) {
            let field = result
                .operation
                .messages
                .first()
                .and_then(payload)
                .and_then(|payload| required_field(&payload, &success.field));

            let scalar = !success.equals.is_object() && !success.equals.is_array();
            let fits = field.map(|field| Source::Literal(&success.equals).fits(model, &field));
            if !scalar || fits != Some(Fit::Yes) {
                let reason = format!(
                    "`{}` must be a required field of the result whose schema allows the scalar {}.",
                    success.field, success.equals
                );
                add(COMPLETION_SUCCESS, "/success", reason);
            }
        }

        if completion.remaining.as_deref() == Some("cooperative") {
            for reason in cancellation(model, &parts, completion) {
                add(COMPLETION_CANCEL, "", reason.to_owned());
            }
        }
    }
}

/// Checks the fields that the mode requires and forbids.
fn mode(parts: &Parts<'_, '_>, completion: &Completion) -> Option<String> {
    let gathers = completion.mode != "none";
    let cancels = completion.remaining.as_deref() == Some("cooperative");
    let quorum = completion.mode == "quorum";
    let fields = [
        ("unit", completion.unit.is_some(), gathers),
        ("success", completion.success.is_some(), gathers),
        ("onTimeout", completion.on_timeout.is_some(), gathers),
        ("onImpossible", completion.on_impossible.is_some(), gathers),
        ("lateResults", completion.late_results.is_some(), gathers),
        ("remaining", completion.remaining.is_some(), gathers),
        ("waitFor", completion.wait_for.is_some(), gathers),
        ("quorum", completion.quorum.is_some(), quorum),
        ("cancelOperation", completion.cancel_operation.is_some() && !cancels, false),
        ("cancelResultOperation", completion.cancel_result_operation.is_some() && !cancels, false),
        ("cancelTimeoutMs", completion.cancel_timeout_ms.is_some() && !cancels, false),
    ];

    let named = |wrong: fn(bool, bool) -> bool| {
        let wrong = fields.iter().filter(|(_, has, needs)| wrong(*has, *needs));
        wrong.map(|(name, ..)| *name).collect::<Vec<_>>().join(", ")
    };
    let missing = named(|has, needs| !has && needs);
    let foreign = named(|has, needs| has && !needs);
    let one = parts.interaction.dispatch.mode == DispatchMode::OneEligible;
    let mode = &completion.mode;

    if !missing.is_empty() {
        Some(format!("Mode {mode} requires {missing}."))
    } else if !foreign.is_empty() {
        Some(format!("Mode {mode} does not allow {foreign}; remove it."))
    } else if gathers != parts.result.is_some() {
        Some(
            "Every completion mode except none requires a resultOperation, \
             and none does not allow one."
                .to_owned(),
        )
    } else if one && completion.unit.as_deref() == Some("distinct-peers") {
        Some("One-eligible dispatch can replace a peer, so distinct-peers cannot be counted; use distinct-branches.".to_owned())
    } else {
        None
    }
}

fn cancellation(
    model: &Model<'_>,
    parts: &Parts<'_, '_>,
    completion: &Completion,
) -> Vec<&'static str> {
    let fixed = |name: &str| {
        let file = "profile/cancellation.schema.json";
        let schema = model.documents.node(file, &format!("/$defs/{name}"))?;
        model.schemas.identity(&schema).ok()
    };

    let carries = |name: &Option<String>, direction: Direction, schema: &str| {
        let of: Option<OperationRef<'_, '_>> =
            name.as_ref().and_then(|name| parts.contract.own(name));
        of.is_some_and(|of| {
            let [message] = of.operation.messages.as_slice() else {
                return false;
            };
            let identity =
                payload(message).and_then(|payload| model.schemas.identity(&payload).ok());
            of.operation.sends == (direction == Direction::Send)
                && of.channel.parameters.len() == 1
                && identity.is_some()
                && identity == fixed(schema)
        })
    };

    let mut found = Vec::new();
    if !carries(&completion.cancel_operation, Direction::Send, "CancelRequest") {
        found.push(
            "cancelOperation must send CancelRequest from profile/cancellation.schema.json to a \
             subject whose only parameter is the peer.",
        );
    }

    if !carries(&completion.cancel_result_operation, Direction::Receive, "CancelResult") {
        found.push(
            "cancelResultOperation must receive CancelResult from \
             profile/cancellation.schema.json on a subject whose only parameter is the peer.",
        );
    }

    if completion.cancel_timeout_ms.is_none() {
        found.push("Cooperative cancellation requires cancelTimeoutMs.");
    }
    found
}
