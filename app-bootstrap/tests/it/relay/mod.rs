//! The relay.

pub(crate) mod append_rules;
mod attested;
mod bounds;
mod clock;
mod clusters;
mod jetstream;
mod outage;
mod releases;
pub(crate) mod scale;
mod serve;
mod shared_database;
mod workers;
