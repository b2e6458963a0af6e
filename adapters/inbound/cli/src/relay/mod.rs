//! Commands for what the relay publishes.

pub(crate) mod contract;
