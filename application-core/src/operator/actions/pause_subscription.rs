//! `subscriptions pause`: stops delivery to a webhook or a Rust consumer.

use super::{Descriptor, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "pause_subscription",
    permissions: &[Permission::Control],
    needs_approval: false,
    route: "/subscriptions/{name}/pause",
    command: ["subscriptions", "pause"],
    title: "Pause subscription",
    summary: "Stop delivery to a subscription after its requests in flight; new records wait at the broker",
    subject: Some(Parameter::SUBSCRIPTION),
    options: &[],
    success: |subscription, outcome| {
        let mut lines = vec![format!(
            "Pausing {subscription}. It is listed as paused once every process has stopped."
        )];
        let handovers = outcome["handovers"].as_array().into_iter().flatten();
        lines.extend(handovers.filter_map(|name| name.as_str()).map(|name| {
            format!(
                "Warning: a partition handover waits for this subscription, \
                 so {name} may publish nothing until you unpause it."
            )
        }));
        lines.join("\n")
    },
};
