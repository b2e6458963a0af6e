//! The operator API's routes for subscriptions, their failed records, and replays.

pub(crate) mod attempts;
pub(crate) mod bulk_records;
mod query;
pub(crate) mod records;
pub(crate) mod replay;
mod replay_check;
pub(crate) mod subscriptions;
