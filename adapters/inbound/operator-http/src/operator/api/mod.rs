//! The operator API's routes for the outbox, its events, bulk actions and the audit log.

pub(crate) mod actions;
pub(crate) mod audit;
pub(crate) mod bulk;
pub(crate) mod causes;
pub(crate) mod described;
pub(crate) mod event_actions;
pub(crate) mod export;
pub(crate) mod findings;
pub(crate) mod listed;
pub(crate) mod pauses;
pub(crate) mod payload;
pub(crate) mod reads;
pub(crate) mod scheduled;
pub(crate) mod throughput;
