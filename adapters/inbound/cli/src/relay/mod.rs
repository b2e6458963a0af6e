//! Commands for what the relay publishes.

pub(crate) mod compatibility;
pub(crate) mod contract;
