//! Adopts an outbox table that Debezium's event router reads: applications keep inserting into it,
//! and the relay publishes the records that the connector would have published.
//!
//! Invariant: every committed insert is published by exactly one side. The connector is stopped
//! before the trigger is installed, and the rows in between are read from its replication slot.

mod change;
mod column;
mod connector;
mod coverage;
mod mapping;
mod planner;
mod poller;
mod revert;
mod route;
mod settings;
mod store;
mod takeover;
mod translate;
mod view;

pub use column::{Column, Publication, Table};
pub use connector::Published;
pub use coverage::TableLists;
pub use mapping::{Connector, Field, Header, Kind, Mapping, Plan, Route, Source, View};
pub use planner::{CONTRACT_PREFIX, Draft, PlanError, Planner, Request, destination_of};
pub use poller::{Pass, PolledRows, PollerTakeover};
pub use revert::Revert;
pub use settings::{Remark, Settings};
pub(crate) use store::RELEASE_BATCH;
pub use store::{
    AdoptionQueue, COUNT_LIMIT, Capture, Lock, Quarantine, QuarantinedRow, Slot, Slots, State,
    Status, TableInspector, Undelivered,
};
pub use store::{Coverage, Filter, Repairs, Replication};
pub use takeover::{Handover, Ports, Takeover};
pub use translate::{Translation, translate};
