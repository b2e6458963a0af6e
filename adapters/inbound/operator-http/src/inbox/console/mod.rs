//! The console's pages and actions for subscriptions, their failed records, and replays.

pub(crate) mod filters;
pub(crate) mod record_actions;
pub(crate) mod records;
pub(crate) mod replay_actions;
mod replay_markup;
pub(crate) mod replays;
mod response_action;
pub(crate) mod responses;
pub(crate) mod retries;
pub(crate) mod subscriptions;
