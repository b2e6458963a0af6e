//! The outbox's append port, for application code that must not depend on a database driver.
//!
//! A use case takes an [`Appender`]. The code that opens the transaction supplies it, with
//! `countersign::Outbox::appender`. [`derive@Event`] declares the same events as that crate's derive.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod contract;
mod port;

pub use contract::{Contract, Event};
pub use countersign_derive::PortEvent as Event;
pub use port::{AppendError, Appender};
pub use shared_contract::findings::Findings;
