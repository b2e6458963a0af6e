//! The relay.

mod attested;
mod bounds;
mod outage;
mod releases;
mod scale;
mod serve;
