//! `subscriptions unpause`: resumes delivery after a pause.

use super::{Descriptor, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "unpause_subscription",
    permissions: &[Permission::Control],
    needs_approval: false,
    route: "/subscriptions/{name}/unpause",
    command: ["subscriptions", "unpause"],
    title: "Unpause subscription",
    summary: "Resume delivery to a paused subscription, and retry its records in backoff now",
    subject: Some(Parameter::SUBSCRIPTION),
    options: &[],
    success: |subscription, outcome| {
        let records = &outcome["records"];
        format!("Unpaused {subscription}. Records queued for retry: {records}.")
    },
};
