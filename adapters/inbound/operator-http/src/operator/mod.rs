//! Operator actions and queries.

pub(crate) mod api;
pub(crate) mod console;
