//! The inbox: consuming, delivery by key and replays.

pub mod consume;
#[doc(hidden)]
pub mod pending_holds;
pub mod ports;
mod received;
pub mod replay;
