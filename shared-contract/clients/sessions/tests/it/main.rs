//! An order service on real PostgreSQL, used through its WebSocket endpoint with only the
//! documented roles.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod access;
mod admission;
mod cancellation;
mod claims;
mod client;
mod commands;
mod cost;
mod cursors;
mod database;
mod effects;
mod following;
mod handlers;
mod misbehaviour;
mod other_hosts;
mod recovery;
mod restores;
mod shared_pool;
mod shop;
mod waiting;
