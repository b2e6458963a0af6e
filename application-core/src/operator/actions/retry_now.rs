//! `subscriptions retry`: ends the backoff of a subscription's retrying records, or of one of them.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;
use serde_json::Value;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "retry_now",
    permissions: &[Permission::Dispose],
    needs_approval: false,
    route: "/subscriptions/{name}/retry",
    command: ["subscriptions", "retry"],
    title: "Retry now",
    summary: "Retry a subscription's records in backoff now, followed by the later records of their keys",
    subject: Some(Parameter::SUBSCRIPTION),
    options: &[Parameter {
        name: "record",
        cli: "--record",
        label: "Record",
        help: "Only this record, as CONSUMER:TOPIC:PARTITION:OFFSET",
        format: Format::Text,
        required: false,
    }],
    success: |subscription, outcome| {
        let records = &outcome["records"];
        format!("Records of {subscription} queued for retry: {records}.{}", retry_warning(outcome))
    },
};

/// The line to append to a retry's result if it sends nothing yet.
pub fn retry_warning(outcome: &Value) -> &'static str {
    if outcome["paused"] == true {
        return "\nWarning: the subscription is paused, so nothing is delivered until you unpause it.";
    }
    if outcome["throttled"] != true {
        return "";
    }

    "\nWarning: the receiver's Retry-After still applies, so nothing is sent until the time that \
     `countersign status` shows. To end the wait, pause the subscription, and unpause it once it \
     is listed as paused."
}
