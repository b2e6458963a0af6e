//! Released paths of the ports, which now belong to their features.

pub use crate::clock::{Clock, Timer};
pub use crate::debezium::ports::cdc;
pub use crate::debezium::ports::connect;
pub use crate::history::ports::erasure;
pub use crate::history::ports::republish;
pub use crate::history::ports::search as history;
pub use crate::history::ports::topic_reader;
pub use crate::history::ports::verification;
pub use crate::inbox::ports::call_handler;
pub use crate::inbox::ports::{
    ApplyError, Consumer, ContractFilter, DueRecord, Endpoint, FailedAttempt, Handler, Headers,
    Inbox, Later, MemberReport, PartitionReport, PartitionState, Received, Record, Replay,
    ReplayReport, ReplayRequest, ReplayStatus, Response, RetryStore, TopicState, TopicStore,
};
pub use crate::jobs::ports::{
    Depth, Handover, HandoverStore, MaintenanceStore, PartitionOffsets, TopicInspector,
    TruncatePolicy, Waiting,
};
pub use crate::operator::ports::rows;
pub use crate::operator::ports::{
    ActionContext, ActionOutcome, Applied, Attempt, AttemptEnd, AuditFilter, BulkItem,
    BulkProgress, BulkStatus, BulkTransaction, CommandStatus, CommandStore, CommandTransaction,
    ControlTransaction, DeliveryStatus, Dispatched, DispositionRequest, EventDetails, EventHistory,
    EventSummary, EventTransaction, Fence, Filter, Group, Groups, HeldRecord, Hold, HoldSelection,
    InboxTransaction, InvalidData, Minute, OperatorAction, OperatorStore, OperatorView,
    OutboxStatus, Page, PendingRetry, Receipt, Refusal, Report, Reported, ResumeRequest, Retention,
    RunningBulk, Selection, StoredBulk, StoredEvent, SubscriptionAction, SubscriptionAdmin,
    SubscriptionStatus,
};
pub use crate::relay::ports::{
    Batch as Shipment, BatchOutcome as End, Broker, Catalog, Contracts, Destination,
    EventRef as Found, FetchRequest, FetchedLane as LaneRead, LONGEST_HORIZON, LaneWrite as Entry,
    LeaseRequest as Lease, OutboxEvent, PendingEvent as WaitingEvent, Publication,
    PublishResult as Published, PublishedContract, RelayStore, Revision, SendFailure as Fault,
    TopicCheck, WriteOutcome as Written,
};
pub use crate::sessions::ports::{
    ClaimedCommand, CommandLease, CommandQueue, CommandRetry, CommandRoute, CommandSettled,
    CommandSettlement, SessionStore, StoredSession,
};
pub use crate::store::StoreError;

// Renamed enums are re-exported because variants cannot be imported through a type alias.
#[doc(hidden)]
#[deprecated = "renamed to `AttachOutcome`"]
pub use crate::inbox::ports::AttachOutcome as Attached;
#[doc(hidden)]
#[deprecated = "renamed to `HoldOutcome`"]
pub use crate::inbox::ports::HoldOutcome as Held;
#[doc(hidden)]
#[deprecated = "renamed to `OperatorAction`"]
pub use crate::operator::ports::OperatorAction as Deed;

#[doc(hidden)]
#[deprecated = "renamed to `ActionContext`"]
pub type Act = crate::operator::ports::ActionContext;
#[doc(hidden)]
#[deprecated = "renamed to `FetchRequest`"]
pub type Ask = crate::relay::ports::FetchRequest;
#[doc(hidden)]
#[deprecated = "renamed to `BulkStatus`"]
pub type BulkStanding = crate::operator::ports::BulkStatus;
#[doc(hidden)]
#[deprecated = "renamed to `CommandStatus`"]
pub type CommandStanding = crate::operator::ports::CommandStatus;
#[doc(hidden)]
#[deprecated = "renamed to `DeliveryStatus`"]
pub type Disposed = crate::operator::ports::DeliveryStatus;
#[doc(hidden)]
#[deprecated = "renamed to `ActionOutcome`"]
pub type Done = crate::operator::ports::ActionOutcome;
#[doc(hidden)]
#[deprecated = "renamed to `EventDetails`"]
pub type EventStory = crate::operator::ports::EventDetails;
#[doc(hidden)]
#[deprecated = "renamed to `OutboxStatus`"]
pub type OutboxStanding = crate::operator::ports::OutboxStatus;
#[doc(hidden)]
#[deprecated = "renamed to `OffsetRange`"]
pub type Part = crate::inbox::ports::OffsetRange;
#[doc(hidden)]
#[deprecated = "renamed to `ReplayScope`"]
pub type Scope = crate::inbox::ports::ReplayScope;
#[doc(hidden)]
#[deprecated = "renamed to `ReplayStatus`"]
pub type ReplayStanding = crate::inbox::ports::ReplayStatus;
#[doc(hidden)]
#[deprecated = "renamed to `EventSummary`"]
pub type Troubled = crate::operator::ports::EventSummary;
