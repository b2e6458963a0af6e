//! The inbox: consuming, delivery by key and replays.

pub(crate) mod api;
pub(crate) mod console;
