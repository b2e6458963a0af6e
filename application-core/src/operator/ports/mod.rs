//! The interfaces through which operator actions and queries reach a store.

mod action;
mod command_store;
mod cutover;
#[doc(hidden)]
pub mod development;
mod disposition;
#[doc(hidden)]
pub mod erasure;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod failures;
mod filter;
mod hold;
#[doc(hidden)]
pub mod identity;
#[doc(hidden)]
pub mod listed;
#[doc(hidden)]
pub mod notes;
#[doc(hidden)]
pub mod reconciliation;
#[doc(hidden)]
pub mod records;
mod refusal;
#[doc(hidden)]
pub mod republish;
pub mod rows;
#[doc(hidden)]
pub mod scheduled;
#[doc(hidden)]
pub mod search;
#[doc(hidden)]
pub mod status;
mod store;
mod subscriptions;
mod transaction;
#[doc(hidden)]
pub mod verification;
mod view;

pub use crate::audit::ActionContext;
pub use action::{ActionOutcome, Fence, OperatorAction};
pub use command_store::{CommandStatus, CommandStore, Dispatched, Receipt, Report, Reported};
#[doc(hidden)]
pub use cutover::{Cutover, PlannedStep};
pub use disposition::{DeliveryStatus, DispositionRequest, FUTILE_REQUEUE, Selection};
pub use filter::Filter;
pub use hold::{HeldRecord, Hold, ResumeRequest};
pub use refusal::Refusal;
#[doc(hidden)]
pub use store::RetentionStep;
pub use store::{OperatorStore, Retention};
#[doc(hidden)]
pub use subscriptions::{DeliveryHistory, LatestReceipt};
pub use subscriptions::{
    HoldSelection, PendingRetry, RetryDetails, SubscriptionAction, SubscriptionAdmin,
    SubscriptionStatus,
};
pub use transaction::{
    Applied, BulkItem, BulkProgress, BulkTransaction, CommandTransaction, ControlTransaction,
    EventTransaction, InboxTransaction, InvalidData, RunningBulk, StoredBulk, StoredEvent,
};
pub use view::{
    Attempt, AttemptEnd, AuditFilter, BulkStatus, EventDetails, EventHistory, EventSummary, Group,
    Groups, Minute, OperatorView, OutboxStatus, Page,
};
