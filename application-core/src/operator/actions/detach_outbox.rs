//! `outbox detach`: turns a copy of the database into an independent outbox.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "detach_outbox",
    permissions: &[Permission::Control],
    needs_approval: true,
    route: "/database/detach",
    command: ["outbox", "detach"],
    title: "Detach this copy",
    summary: "Make a copy of a database independent: give it a new store ID and its own consumer groups, keep it from the original's topics, hold its pending events, pause its subscriptions, and end its pending commands and NATS operations",
    subject: None,
    options: &[
        Parameter {
            name: "confirm",
            cli: "--confirm",
            label: "Store ID",
            help: "Current store ID; needed unless this database shows a sign of a copy",
            format: Format::Id,
            required: false,
        },
        Parameter {
            name: "keepTopics",
            cli: "--keep-topics",
            label: "Keep the topics",
            help: "Go on using the original's topics, as a shard that is split off does",
            format: Format::Flag,
            required: false,
        },
    ],
    success: |_, outcome| {
        format!(
            "Detached this copy; its store ID is now {}. Inherited pending events on hold: {}. \
             Its subscriptions are paused; give them their own URLs and dead-letter topics before \
             you unpause them.",
            outcome["storeId"].as_str().unwrap_or_default(),
            outcome["heldEvents"]
        )
    },
};
