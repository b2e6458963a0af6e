//! Runs the interactions, pipelines and requests of a NATS contract. Start with [`Executor`].
//!
//! The application's AsyncAPI *contract* declares three kinds of *operation*. An *interaction*
//! sends requests to *peers*, its *audience*, and gathers their results. A *sending operation*
//! sends one message, and a *pipeline* runs those in sequence. A *branch* is one peer's part of an
//! interaction, and is *open* until it has ended. *Adapters* are the application's hooks that the
//! contract names.
//!
//! An operation is *admitted* when stored, *decided* when it has an outcome, and *settled* when all
//! its work has ended too. Its *record* is its stored state, and its *admission* is the part that
//! never changes.
//!
//! Invariant: every change to an operation is one compare-and-set in its store, a request is stored
//! before it is published, and a result is acknowledged after it is stored. Any number of executors
//! can therefore share a store, and any of them can stop at any point.
#![forbid(unsafe_code)]

pub mod adapters;
mod admit;
mod advance;
mod audience;
mod bind;
mod cache;
mod contain;
pub mod definition;
mod directory;
mod dispatch;
mod drain;
mod error;
mod executor;
mod ignore_reason;
pub mod interaction;
mod lease;
mod lifecycle;
mod memory;
mod numbers;
mod pipeline;
pub mod ports;
mod preconditions;
mod record;
mod reread;
mod results;
mod run;
mod spans;
mod step;
pub mod subject;
mod view;

pub use adapters::Adapters;
pub use admit::Invocation;
pub use directory::Directory;
pub use error::Error;
pub use executor::{Event, Executor, Identity, Observer, Setup};
pub use memory::MemoryStore;
pub use numbers::has_oversized_integer;
pub use view::{BranchView, Operation, StepView, Votes};
