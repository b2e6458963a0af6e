//! The inbox: consuming, delivery by key and replays.

pub mod consume;
pub mod ports;
mod received;
pub mod replay;
