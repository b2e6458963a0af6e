//! `reconciliation repair` and `reconciliation acknowledge`, which select discrepancies with the
//! same options. A discrepancy is an event that is missing from its topic or a subscription, or a
//! record that has no event.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;
use serde_json::Value;

/// The most discrepancies that the store reads for one repair. A count this large is a lower bound.
const REPAIR_LIMIT: u64 = 5_000;

const DESTINATION: Parameter = Parameter {
    name: "destination",
    cli: "--destination",
    label: "Destination",
    help: "Only this destination",
    format: Format::Destination,
    required: false,
};
const SUBSCRIPTION: Parameter = Parameter {
    name: "subscription",
    cli: "--subscription",
    label: "Subscription",
    help: "Only events that this subscription lacks",
    format: Format::Id,
    required: false,
};
const KIND: Parameter = Parameter {
    name: "kind",
    cli: "--kind",
    label: "Kind",
    help: "Only this kind: NOT_PUBLISHED, NOT_IN_TOPIC, NOT_CONSUMED or UNEXPLAINED",
    format: Format::Id,
    required: false,
};
const EVENT: Parameter = Parameter {
    name: "event",
    cli: "--event",
    label: "Event id",
    help: "Only this event",
    format: Format::Id,
    required: false,
};
const OUT_OF_ORDER: Parameter = Parameter {
    name: "outOfOrder",
    cli: "--out-of-order",
    label: "Allow out of order",
    help: "Resend an event even if a later one of its aggregate has overtaken it",
    format: Format::Flag,
    required: false,
};

pub(super) mod repair {
    use super::{
        DESTINATION, Descriptor, EVENT, KIND, OUT_OF_ORDER, Permission, SUBSCRIPTION, repaired,
    };

    pub(crate) static DESCRIPTOR: Descriptor = Descriptor {
        name: "repair_missing_events",
        permissions: &[Permission::Dispose],
        needs_approval: false,
        route: "/reconciliation/repair",
        command: ["reconciliation", "repair"],
        title: "Resend missing events",
        summary: "Resend the events that reconciliation found missing, followed by the later events of their aggregates",
        subject: None,
        options: &[DESTINATION, SUBSCRIPTION, KIND, EVENT, OUT_OF_ORDER],
        success: |_, outcome| repaired(outcome),
    };
}

pub(super) mod acknowledge {
    use super::{DESTINATION, Descriptor, EVENT, KIND, Permission, SUBSCRIPTION, acknowledged};

    pub(crate) static DESCRIPTOR: Descriptor = Descriptor {
        name: "acknowledge_discrepancies",
        permissions: &[Permission::Dispose],
        needs_approval: false,
        route: "/reconciliation/acknowledge",
        command: ["reconciliation", "acknowledge"],
        title: "Acknowledge discrepancies",
        summary: "Stop reporting missing events, unexplained records or a failing verification without resending anything",
        subject: None,
        options: &[DESTINATION, SUBSCRIPTION, KIND, EVENT],
        success: |_, outcome| acknowledged(outcome),
    };
}

fn acknowledged(outcome: &Value) -> String {
    let waived = outcome["unverifiedDestinations"].as_array().into_iter().flatten();
    let mut lines = Vec::from_iter(waived.filter_map(Value::as_str).map(|name| {
        format!("Gave up the verification of {name}, so a loss in its topic stays unnoticed.")
    }));

    let remaining = if lines.is_empty() {
        lines.push(format!("Discrepancies acknowledged: {}.", outcome["acknowledged"]));
        "More match, so repeat this action."
    } else {
        "Discrepancies are still open. List them, and repair them or repeat this action."
    };
    if outcome["more"] == true {
        lines.push(remaining.to_owned());
    }
    lines.join("\n")
}

fn repaired(outcome: &Value) -> String {
    let mut lines = vec![format!(
        "Events queued again: {}. Each stays listed until it has arrived.",
        outcome["resent"]
    )];
    if outcome["bulkId"].is_string() {
        lines.push("The later events of their aggregates follow in a bulk action.".to_owned());
    }

    for (member, text) in [
        ("remaining", "Events left for a repetition of this action"),
        ("pastHorizon", "Events past their requeue horizon, which need `--approval`"),
        ("unexplained", "Unexplained records, which have no event to resend"),
    ] {
        if let Some(count) = outcome[member].as_u64().filter(|count| *count > 0) {
            let more = if count >= REPAIR_LIMIT { " or more" } else { "" };
            lines.push(format!("{text}: {count}{more}."));
        }
    }
    lines.join("\n")
}
