//! Routes of the operator API.

pub(crate) mod actions;
pub mod audit;
pub mod bulk;
pub mod causes;
pub(crate) mod described;
pub mod event_actions;
pub(crate) mod export;
pub mod findings;
pub(crate) mod listed;
pub mod payload;
pub(crate) mod reads;
pub(crate) mod scheduled;
pub mod throughput;
