//! The interfaces through which the relay reaches its store and broker.

mod broker;
mod catalog;
mod contracts;
mod generations;
mod routes;
mod store;

pub use broker::{Batch, BatchOutcome, PublishResult, RelayBroker, SendFailure, TopicCheck};
pub use catalog::{Catalog, Destination, Publication};
pub use contracts::{Contracts, LONGEST_HORIZON, PublishedContract};
pub use generations::{DeliveryGeneration, DeliveryGenerations};
pub use routes::{RouteProblem, RouteProblemKind, Routes};
pub use store::{
    Activity, EventRef, FetchRequest, Fetched, FetchedLane, LaneWrite, LeaseRequest, Leased,
    OutboxEvent, PendingEvent, RelayStore, Revision, WriteOutcome,
};
