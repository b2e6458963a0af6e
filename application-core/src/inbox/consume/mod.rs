//! Consumes records: applies them in batches, and holds or dead-letters those that cannot be
//! applied.
//!
//! Invariant: the offset passes a record only after it was applied, recognised as a duplicate,
//! stored or dead-lettered. An unavailable store stalls the partition and counts against no record.
//! The same goes for a handler's dependency, until another event shows that the dependency is
//! available.

mod backlog;
mod batch;
mod erased;
mod keyed;
mod ports;
mod state;

pub use batch::Consume;
pub use keyed::{Feed, Keyed, Pace};
pub use ports::{DeadLetters, Observation, Observer, Reader, Reading, Source, chain};
