//! Ports and use cases of the outbox and the inbox. NATS operations and command sessions have
//! crates of their own, in `nats/` and `sessions/`, and the append port is in `append/`.
//! `docs/guides/concepts.md` defines the shared terms, such as lane, position and contract. The
//! modules `catalog`, `debezium`, `health`, `history`, `inbox::ports` and `operator` define their
//! own, which the adapters use too.
//!
//! Invariant: this crate knows no driver, no framework and no runtime. A use case awaits only its
//! ports, clock and timer among them, and spawns nothing, so that the shipped use cases run
//! unchanged under a simulator.
#![forbid(unsafe_code)]

mod advice;
mod audit;
mod borrowing;
mod broker_error;
pub mod catalog;
pub mod clock;
pub mod copies;
pub mod debezium;
pub mod health;
pub mod history;
pub mod inbox;
pub mod jobs;
pub mod operator;
pub mod relay;
pub mod shell;
pub mod signal;
pub mod status;
pub mod stop;
pub mod store;
pub mod watchdog;
pub mod wire;

pub use advice::{BrokerKind, DEVELOPMENT_PAYLOAD_ADVICE, advice};
pub use borrowing::SendHandler;
pub use broker_error::BrokerError;

/// The cause of a technical error, as its adapter saw it. Adapters keep secrets and payloads out.
pub type Cause = Box<dyn std::error::Error + Send + Sync + 'static>;

/// An error and its causes on one line.
pub fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    Vec::from_iter(causes(error).map(ToString::to_string)).join(": ")
}

/// An error, followed by its causes.
pub fn causes<'e>(
    error: &'e (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'e (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}
