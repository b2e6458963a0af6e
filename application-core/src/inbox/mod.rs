//! The inbox: consuming, delivery by key and replays.

pub mod consume;
pub mod ports;
pub mod replay;
