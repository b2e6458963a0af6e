//! `scheduled cancel`: deletes an event before it enters the outbox.

use super::{Descriptor, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "cancel_scheduled",
    permissions: &[Permission::Read, Permission::Destroy],
    needs_approval: true,
    route: "/scheduled/{eventId}/cancel",
    command: ["scheduled", "cancel"],
    title: "Cancel scheduled event",
    summary: "Delete a scheduled event, so that it is never sent",
    subject: Some(Parameter::EVENT),
    options: &[],
    success: |event, _| format!("Cancelled the scheduled event {event}."),
};
