//! The relay.

mod attested;
mod bounds;
mod outage;
mod releases;
pub(crate) mod scale;
mod serve;
