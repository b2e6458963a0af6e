//! Hands publishing from one system to another: a persisted state machine over the idempotent steps
//! of a [`Procedure`].
//!
//! Invariant: a database has at most one unfinished cutover, and at most one process runs it. Every
//! transition and every step is recorded together with its audit entry. Nothing here starts without
//! an operator's request.

mod context;
mod execute;
mod finding;
mod procedure;
mod progress;
pub mod publisher;
mod runner;
mod store;

pub use context::{Context, Runner};
pub use procedure::{Outcome, Procedure, Step, StepError};
pub use progress::{CutoverObserver, Error, Event};
pub use store::{Conflict, CutoverGate, CutoverStore, RunnerLock, Ticket};

#[doc(inline)]
pub use crate::operator::ports::{Cutover, PlannedStep};
