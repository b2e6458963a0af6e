//! `subscriptions retry`: ends the backoff of a subscription's retrying records, or of one of them.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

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
        format!("{subscription}: records queued for retry: {}", outcome["records"])
    },
};
