//! End-to-end tests of the relay, which sends the outbox's events to the broker.

pub(crate) mod append_rules;
mod attested;
mod bounds;
mod brokers;
mod clock;
mod clusters;
mod commit_order;
mod idle;
mod jetstream;
mod many_databases;
mod outage;
mod releases;
mod retired;
pub(crate) mod scale;
mod scheduled;
mod serve;
mod shared_database;
mod workers;
