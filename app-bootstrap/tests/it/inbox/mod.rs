//! The inbox: consuming, delivery by key and replays.

mod advice;
mod consumer_only;
pub(crate) mod copies;
mod decisions;
mod deploys;
mod erased;
pub(crate) mod external;
mod external_filters;
pub(crate) mod external_metadata;
mod external_records;
mod external_topics;
mod liveness;
mod log;
mod memory;
mod renames;
mod retirement;
mod retry_now;
pub(crate) mod rust_consumer;
mod stalls;
mod start;
pub(crate) mod subscriptions;
pub(crate) mod topics;
mod twins;
mod webhooks;
