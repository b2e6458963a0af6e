//! `subscriptions retire`: removes a renamed or deleted subscription, and discards or transfers its
//! stored records.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "retire_subscription",
    permissions: &[Permission::Control, Permission::Destroy],
    needs_approval: true,
    route: "/subscriptions/{name}/retire",
    command: ["subscriptions", "retire"],
    title: "Retire subscription",
    summary: "Remove a subscription that no process serves, and discard its stored records or transfer them to another",
    subject: Some(Parameter::SUBSCRIPTION),
    options: &[
        Parameter {
            name: "transferTo",
            cli: "--transfer-to",
            label: "Transfer to",
            help: "Subscription on the same topic that delivers the stored records instead",
            format: Format::Id,
            required: false,
        },
        Parameter {
            name: "abandonUnread",
            cli: "--abandon-unread",
            label: "Abandon unread events",
            help: "Retire it even if it has unread events or stored records that no successor takes over",
            format: Format::Flag,
            required: false,
        },
    ],
    success: |subscription, outcome| {
        format!(
            "Retired {subscription}. Stored records transferred: {}, discarded: {}. \
             Unread events abandoned: {}.",
            outcome["transferred"],
            outcome["discarded"],
            outcome["unread"].as_u64().unwrap_or(0)
        )
    },
};
