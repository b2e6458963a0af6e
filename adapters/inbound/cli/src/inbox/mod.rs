//! The inbox: consuming, delivery by key and replays.

mod list;
pub(crate) mod records;
mod render;
pub(crate) mod replay;
pub(crate) mod subscriptions;
