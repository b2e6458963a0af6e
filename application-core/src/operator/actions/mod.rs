//! The actions that the API, the CLI and the console build from a [`Descriptor`], one per file.
//!
//! `CONTRIBUTING.md` lists the steps to add one.

mod accept_cluster;
mod cancel_scheduled;
mod claim_outbox;
mod compensate_bulk;
mod descriptor;
mod detach_outbox;
mod force_handover;
mod hold_record;
mod invocation;
mod pause_subscription;
mod reconciliation;
mod reset_subscription;
mod restore_scheduled;
mod retire_contract;
mod retire_subscription;
mod retry_now;
mod send_scheduled_now;
#[cfg(test)]
mod tests;
mod unpause_subscription;
mod unretire_contract;

pub use descriptor::{Descriptor, Format, Parameter};
pub use invocation::{InvalidArgument, Invocation, Rejection};
pub use retry_now::retry_warning;

use reconciliation::{acknowledge, repair};

macro_rules! actions {
    ($($kind:ident => $module:ident,)+) => {
        /// Identifies an action. A store matches on it, so an action without a store call does not
        /// compile.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ActionKind {
            $(#[doc = concat!("Described in `", stringify!($module), ".rs`.")] $kind,)+
        }

        impl ActionKind {
            /// Every action, in the order in which help texts and the console list them.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// Its description.
            pub fn descriptor(self) -> &'static Descriptor {
                match self {
                    $(Self::$kind => &$module::DESCRIPTOR,)+
                }
            }
        }
    };
}

actions! {
    RetryNow => retry_now,
    PauseSubscription => pause_subscription,
    UnpauseSubscription => unpause_subscription,
    HoldRecord => hold_record,
    ResetSubscription => reset_subscription,
    ForceHandover => force_handover,
    RepairMissingEvents => repair,
    AcknowledgeDiscrepancies => acknowledge,
    AcceptCluster => accept_cluster,
    RetireSubscription => retire_subscription,
    ClaimOutbox => claim_outbox,
    DetachOutbox => detach_outbox,
    CompensateBulk => compensate_bulk,
    CancelScheduled => cancel_scheduled,
    RetireContract => retire_contract,
    UnretireContract => unretire_contract,
    SendScheduledNow => send_scheduled_now,
    RestoreScheduled => restore_scheduled,
}
