//! `scheduled restore`: ends the suspension of scheduled events, which `outbox detach` began.

use super::Descriptor;
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "restore_scheduled",
    permissions: &[Permission::Control],
    needs_approval: true,
    route: "/database/restore-scheduled",
    command: ["scheduled", "restore"],
    title: "Restore suspended events",
    summary: "Let the scheduled events that a detach has suspended be sent again when they are due",
    subject: None,
    options: &[],
    success: |_, outcome| {
        format!("Scheduled events restored: {}. Overdue ones are sent now.", outcome["restored"])
    },
};
