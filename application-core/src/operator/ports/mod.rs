//! The interfaces through which operator actions and queries reach a store.

mod action;
mod audit_search;
mod cutover;
pub mod development;
mod disposition;
pub mod export;
pub mod failures;
mod filter;
mod hold;
pub mod identity;
pub mod listed;
pub mod notes;
pub mod records;
mod refusal;
pub mod rows;
pub mod scheduled;
mod store;
mod subscriptions;
mod transaction;
mod view;

pub use crate::audit::ActionContext;
pub use action::{ActionOutcome, OperatorAction, PauseTarget};
pub use audit_search::{AuditCriteria, PageRequest};
pub use cutover::{Cutover, PlannedStep};
pub use disposition::{
    DeliveryStatus, DispositionRequest, FUTILE_REQUEUE, PreviewCounts, Selection,
};
pub use filter::Filter;
pub use hold::{HeldRecord, Hold, ResumeRequest};
pub use refusal::Refusal;
pub use store::RetentionStep;
pub use store::{OperatorStore, Retention};
pub use subscriptions::{DeliveryCounts, DeliveryHistory, LatestReceipt};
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
