//! Sample feature: work logs and posters with their own contracts.
//!
//! A command changes an aggregate and appends one event, in one transaction; a consumer folds the
//! events into a read model. It runs on SQLite and PostgreSQL with the same statements.
//!
//! Invariant: business row and event commit together or not at all, and an input line that is
//! refused leaves nothing.
#![forbid(unsafe_code)]

mod business;
mod command;
mod events;
mod use_case;

pub use business::{Business, Error, effect_in_file, effect_on_server};
pub use command::Command;
pub use events::{contracts, subscription};

/// A small input that every rule accepts: several events about each of five aggregates.
pub const SAMPLE_INPUT: &str = include_str!("../data/portfolio.ndjson");
