//! `subscriptions reset`: resumes a subscription that stopped after a cluster change or log
//! truncation.

use super::{Descriptor, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "reset_subscription",
    permissions: &[Permission::Control],
    needs_approval: false,
    route: "/subscriptions/{name}/reset",
    command: ["subscriptions", "reset"],
    title: "Reset subscription",
    summary: "Accept a cluster change or log truncation, and resume at the start of the affected partitions",
    subject: Some(Parameter::SUBSCRIPTION),
    options: &[],
    success: |subscription, _| {
        format!("Reset {subscription}. It resumes at the start of the affected partitions.")
    },
};
