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
    summary: "Make a copy of a database independent: give it a new store ID and its own consumer groups, and hold its pending events",
    subject: None,
    options: &[Parameter {
        name: "confirm",
        cli: "--confirm",
        label: "Store ID",
        help: "Current store ID; needed only if this database is in service, as an original would be",
        format: Format::Id,
        required: false,
    }],
    success: |_, outcome| {
        format!(
            "detached: the store ID is now {}, and inherited pending events are on HOLD ({}). New events go to the \
             published topics, so make sure that those are not the original's",
            outcome["storeId"].as_str().unwrap_or_default(),
            outcome["heldEvents"]
        )
    },
};
