//! Describes two console forms. A *verification* compares a topic with the events recorded as
//! delivered to it, and a *republish* sends delivered events again. The form only previews the
//! republish; its later steps are those of a bulk action.
//!
//! A field is given by its name in the API request, its label, its hint and its CLI flag.

use crate::console::action::{Action, Field, Input, PREVIEWED, TIME_HINT, field, missing};
use crate::console::suggestions::Known;
use crate::operator::console::bulk_actions::pacing;
use application_core::operator::Principal;
use domain_core::permission::Permission;
use serde_json::json;

pub(crate) fn verification_action(principal: &Principal) -> Action {
    let since = field("since", "Appended at or after", TIME_HINT, "--since");

    Action {
        word: "verify",
        name: "Verify a topic",
        effect: "Reads a destination's topic and reports delivered events that are missing \
                 from it or differ."
            .to_owned(),
        unavailable: missing(principal, &[Permission::Dispose]),
        confirmation: "Requested the verification.",
        path: "/verifications".to_owned(),
        fields: vec![
            field(
                "destination",
                "Destination",
                "Its name in the profile and the contracts.",
                "--destination",
            )
            .suggesting(Known::Destination),
            since.optional(),
        ],
        command: "countersign outbox verify".to_owned(),
        ..Action::default()
    }
}

pub(crate) fn republish_preview(principal: &Principal) -> Action {
    let filter = |name, label, hint, option| Field {
        optional: true,
        parent: Some("events"),
        ..field(name, label, hint, option)
    };

    let mut fields = vec![
        filter(
            "report",
            "Verification report",
            "Only the events that this report lists as missing or different. Fill in at least one of the first six fields.",
            "--report",
        ),
        filter("destination", "Destination", "", "--destination").suggesting(Known::Destination),
        filter("aggregate", "Aggregate id", "", "--aggregate"),
        filter("tenant", "Tenant", "", "--tenant"),
        filter("since", "Appended at or after", TIME_HINT, "--since"),
        filter("until", "Appended before", "", "--until"),
    ];
    // These fields limit the rate, and pause after a trial batch.
    fields.extend(pacing());

    let hint = "Send an event even if a subscription lacks it and has applied a later one.";
    let out_of_order = field("outOfOrder", "Allow out of order", hint, "--out-of-order");
    fields.push(Field { input: Input::Flag, read: |_| true.into(), ..out_of_order.optional() });

    Action {
        word: "republish",
        name: "Preview a republish",
        effect: "Sends delivered events again with the same ids and bytes, \
                 for each aggregate from its first matching event through its latest. \
                 You see a preview before anything is sent."
            .to_owned(),
        unavailable: missing(principal, &[Permission::Dispose]),
        confirmation: PREVIEWED,
        path: "/republications".to_owned(),
        body: json!({ "events": {} }),
        fields,
        command: "countersign events republish".to_owned(),
        ..Action::default()
    }
}
