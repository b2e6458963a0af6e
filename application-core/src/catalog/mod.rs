//! Publishes the catalog: the destinations and contract versions that appends are checked against.
//! The *desired* catalog comes from a profile and its contract files, and the *published* one from
//! the database.
//!
//! Invariant: [`compare`] is the only comparison of the two. `contracts publish` and `dev` act on
//! its result, and `preflight` and `prepare` report it, so they cannot disagree.

mod compare;
mod model;
mod ports;
mod publish;
pub mod registry;
#[cfg(test)]
mod tests;

pub use compare::{Difference, compare, compare_topics};
pub use model::{Binding, Catalog, ContractVersion, Desired, Version, Violation};
pub use ports::CatalogStore;
pub use publish::{Note, Plan, PublishError};
