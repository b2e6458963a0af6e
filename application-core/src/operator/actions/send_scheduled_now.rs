//! `scheduled send-now`: makes a scheduled event due.

use super::{Descriptor, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "send_scheduled_now",
    permissions: &[Permission::Read, Permission::Dispose],
    needs_approval: false,
    route: "/scheduled/{eventId}/send-now",
    command: ["scheduled", "send-now"],
    title: "Send scheduled event now",
    summary: "Send a scheduled event before its due time, with the same ID and content",
    subject: Some(Parameter::EVENT),
    options: &[],
    success: |event, _| {
        format!("The event {event} is due now. A running relay moves it to the outbox.")
    },
};
