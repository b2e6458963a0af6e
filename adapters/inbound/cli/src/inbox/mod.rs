//! The inbox: consuming, delivery by key and replays.

pub(crate) mod records;
pub(crate) mod replay;
pub(crate) mod subscriptions;
