//! The interfaces through which the relay reaches its store and broker.

mod broker;
mod catalog;
mod contracts;
mod store;

pub use broker::{Broker, End, Fault, Published, Shipment, TopicCheck};
pub use catalog::{Catalog, Destination, Publication};
pub use contracts::{Contracts, LONGEST_HORIZON, PublishedContract};
pub use store::{
    Entry, FetchRequest, Found, LaneRead, Lease, OutboxEvent, RelayStore, Revision, WaitingEvent,
    Written,
};
