//! Operator actions and queries.

pub(crate) mod actions;
mod runbooks;
mod tokens;
