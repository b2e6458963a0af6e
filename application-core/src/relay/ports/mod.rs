//! The interfaces through which the relay reaches its store and broker.

mod broker;
mod catalog;
mod contracts;
mod store;

pub use broker::{Batch, BatchOutcome, Broker, PublishResult, SendFailure, TopicCheck};
pub use catalog::{Catalog, Destination, Publication};
pub use contracts::{Contracts, LONGEST_HORIZON, PublishedContract};
pub use store::{
    EventRef, FetchRequest, FetchedLane, LaneWrite, LeaseRequest, OutboxEvent, PendingEvent,
    RelayStore, Revision, WriteOutcome,
};

// Former names that the composition root and some tests still import.
#[doc(hidden)]
pub use self::{
    Batch as Shipment, BatchOutcome as End, LaneWrite as Entry, LeaseRequest as Lease,
    PublishResult as Published, SendFailure as Fault, WriteOutcome as Written,
};
