//! Operator permissions.
//!
//! Invariant: the names are stable; profiles and refusals use them.

use crate::delivery::Disposition;
use crate::failure::named;

named!(
    /// One permission.
    Permission {
        /// View the outbox's status, and events without their payloads.
        Read = "outbox:read",
        /// Requeue and hold events, singly or in bulk.
        Dispose = "outbox:disposition",
        /// Skip, compensate and accept events, and approve such bulk actions.
        /// Also requires [`Permission::Dispose`].
        Destroy = "outbox:disposition:destructive",
        /// Pause delivery, freeze appends, change the system that publishes the outbox, and exempt
        /// events from retention (a legal hold).
        Control = "outbox:control",
        /// Read event payloads. Also requires [`Permission::Read`].
        Payload = "outbox:payload",
        /// Read and export the audit log.
        Audit = "outbox:audit",
    }
);

impl Permission {
    /// The permissions that a disposition, an operator's action on an event, requires.
    /// The first is common to all dispositions.
    pub fn of(disposition: Disposition) -> &'static [Self] {
        if disposition.is_destructive() {
            &[Self::Dispose, Self::Destroy]
        } else {
            &[Self::Dispose]
        }
    }
}
