//! Event history: search, verification, republishing and erasure.

pub(crate) mod erasure;
mod republish;
mod search;
mod verify;
