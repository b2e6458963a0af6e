//! Event history: search, verification, republishing and erasure.

pub(crate) mod api;
pub(crate) mod console;
