//! Operator actions and queries.

pub(crate) mod actions;
mod audit;
mod bad_deploy;
mod procedures;
mod runbooks;
mod tokens;
