//! The inbox: consuming, delivery by key and replays.

pub(crate) mod records;
mod render;
pub(crate) mod replay;
pub(crate) mod subscriptions;
