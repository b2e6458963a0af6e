//! `inbox hold`: stops the retries of one record.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "hold_record",
    permissions: &[Permission::Dispose],
    needs_approval: false,
    route: "/inbox/{record}/hold",
    command: ["inbox", "hold"],
    title: "Hold record",
    summary: "Stop retrying a record in backoff; it blocks its key until it is retried or skipped",
    subject: Some(Parameter {
        name: "record",
        cli: "RECORD",
        label: "Record",
        help: "Record ID (CONSUMER:TOPIC:PARTITION:OFFSET)",
        format: Format::Text,
        required: true,
    }),
    options: &[],
    success: |_, _| "Held the record. A request in flight may still succeed.".to_owned(),
};
