//! The inbox: consuming, delivery by key and replays.

mod subscriptions;
pub(crate) mod topics;
mod webhooks;
