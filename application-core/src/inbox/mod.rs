//! The inbox: consuming, delivery by key and replays.

pub mod consume;
pub mod pending_holds;
pub mod ports;
mod received;
pub mod replay;
pub mod workers;

/// The default time limit of a handler.
pub const HANDLER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
/// The default time for a revoked partition to finish its batch in flight.
pub const DRAIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
