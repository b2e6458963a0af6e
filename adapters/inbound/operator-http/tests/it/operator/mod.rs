//! Operator actions and queries.

mod api;
mod approval;
mod bulk;
mod compensation;
mod console;
mod consumers;
mod database;
mod described;
mod erasure;
mod limited;
mod limits;
mod messages;
mod pauses;
mod providers;
mod released_requests;
mod scheduled;
mod subscriptions;
mod tenants;
mod timeline;
