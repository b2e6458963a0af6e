//! The COMPLETION phase of `bundle check`: validates the settings that say when an interaction has
//! enough results, and how its unfinished branches are cancelled. [`Parts`] is one interaction
//! together with its contract and its resolved operations.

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
        if let Some(reason) = mode_violation(&parts, completion) {
            add(COMPLETION_MODE, "", reason);
        }

        let is_quorum_valid = match &completion.quorum {
            None => true,
            Some(Quorum::Count(count)) => *count > 0,
            Some(Quorum::Fraction { numerator, denominator }) => {
                0 < *numerator && numerator <= denominator
            }
        };

        if !is_quorum_valid {
            let reason =
                "The quorum must be a count of at least 1, or a fraction above 0 and at most 1.";
            add(COMPLETION_THRESHOLD, "/quorum", reason.to_owned());
        }

        // A result counts as successful if its `field` has the value `equals`.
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
            for reason in cancellation_violations(model, &parts, completion) {
                add(COMPLETION_CANCEL, "", reason.to_owned());
            }
        }
    }
}

/// Whether a field must be set in the chosen mode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Required,
    Optional,
    Forbidden,
}

/// Checks the fields that the mode requires and forbids.
fn mode_violation(parts: &Parts<'_, '_>, completion: &Completion) -> Option<String> {
    use Presence::{Forbidden, Optional, Required};
    let collects_results = completion.mode != "none";
    let cancels = completion.remaining.as_deref() == Some("cooperative");
    let for_results = if collects_results { Required } else { Forbidden };
    let for_quorum = if completion.mode == "quorum" { Required } else { Forbidden };
    // If one of these is missing, `cancellation_violations` reports it.
    let for_cancelling = if cancels { Optional } else { Forbidden };

    let fields = [
        ("unit", completion.unit.is_some(), for_results),
        ("success", completion.success.is_some(), for_results),
        ("onTimeout", completion.on_timeout.is_some(), for_results),
        ("onImpossible", completion.on_impossible.is_some(), for_results),
        ("lateResults", completion.late_results.is_some(), for_results),
        ("remaining", completion.remaining.is_some(), for_results),
        ("waitFor", completion.wait_for.is_some(), for_results),
        ("quorum", completion.quorum.is_some(), for_quorum),
        ("cancelOperation", completion.cancel_operation.is_some(), for_cancelling),
        ("cancelResultOperation", completion.cancel_result_operation.is_some(), for_cancelling),
        ("cancelTimeoutMs", completion.cancel_timeout_ms.is_some(), for_cancelling),
    ];

    let mut missing = Vec::new();
    let mut forbidden = Vec::new();
    for (name, is_set, presence) in fields {
        if !is_set && presence == Required {
            missing.push(name);
        } else if is_set && presence == Forbidden {
            forbidden.push(name);
        }
    }
    let missing = missing.join(", ");
    let forbidden = forbidden.join(", ");
    let is_one_eligible = parts.interaction.dispatch.mode == DispatchMode::OneEligible;
    let mode = &completion.mode;

    if !missing.is_empty() {
        Some(format!("Mode {mode} requires {missing}."))
    } else if !forbidden.is_empty() {
        Some(format!("Mode {mode} does not allow {forbidden}; remove it."))
    } else if collects_results != parts.result.is_some() {
        Some(
            "Every completion mode except none requires a resultOperation, \
             and none does not allow one."
                .to_owned(),
        )
    } else if is_one_eligible && completion.unit.as_deref() == Some("distinct-peers") {
        Some("One-eligible dispatch can replace a peer, so distinct-peers cannot be counted; use distinct-branches.".to_owned())
    } else {
        None
    }
}

/// With cooperative cancellation, the executor asks each unfinished branch's peer to stop. Both of
/// its messages must have the standard schemas that every bundle carries.
fn cancellation_violations(
    model: &Model<'_>,
    parts: &Parts<'_, '_>,
    completion: &Completion,
) -> Vec<&'static str> {
    let standard_schema = |name: &str| {
        let file = "profile/cancellation.schema.json";
        let schema = model.documents.node(file, &format!("/$defs/{name}"))?;
        model.schemas.identity(&schema).ok()
    };

    // Whether the named operation has this direction, only the peer as a subject parameter, and
    // one message with this standard schema.
    let carries = |name: &Option<String>, direction: Direction, schema: &str| {
        let endpoint: Option<OperationRef<'_, '_>> =
            name.as_ref().and_then(|name| parts.contract.own(name));
        endpoint.is_some_and(|endpoint| {
            let [message] = endpoint.operation.messages.as_slice() else {
                return false;
            };
            let identity =
                payload(message).and_then(|payload| model.schemas.identity(&payload).ok());
            endpoint.operation.sends == (direction == Direction::Send)
                && endpoint.channel.parameters.len() == 1
                && identity.is_some()
                && identity == standard_schema(schema)
        })
    };

    let mut violations = Vec::new();
    if !carries(&completion.cancel_operation, Direction::Send, "CancelRequest") {
        violations.push(
            "cancelOperation must send CancelRequest from profile/cancellation.schema.json to a \
             subject whose only parameter is the peer.",
        );
    }

    if !carries(&completion.cancel_result_operation, Direction::Receive, "CancelResult") {
        violations.push(
            "cancelResultOperation must receive CancelResult from \
             profile/cancellation.schema.json on a subject whose only parameter is the peer.",
        );
    }

    if completion.cancel_timeout_ms.is_none() {
        violations.push("Cooperative cancellation requires cancelTimeoutMs.");
    }
    violations
}
