//! `subscriptions force-handover`: starts sending to a topic's added partitions without waiting for
//! its consumer groups to finish the old ones.

use super::{Descriptor, Format, Parameter};
use domain_core::permission::Permission;

pub(super) static DESCRIPTOR: Descriptor = Descriptor {
    name: "force_handover",
    permissions: &[Permission::Control],
    needs_approval: false,
    route: "/handovers/{destination}/force",
    command: ["subscriptions", "force-handover"],
    title: "Force handover",
    summary: "Send to added partitions without waiting for lagging consumers, which may then see events out of order",
    subject: Some(Parameter {
        name: "destination",
        cli: "DESTINATION",
        label: "Destination",
        help: "Destination whose topic has new partitions",
        format: Format::Destination,
        required: true,
    }),
    options: &[],
    success: |destination, _| {
        format!("Delivery to the new partitions of {destination} no longer waits for consumers.")
    },
};
