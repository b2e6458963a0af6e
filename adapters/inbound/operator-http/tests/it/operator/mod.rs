//! Operator actions and queries.

mod api;
mod bulk;
mod console;
mod messages;
