//! The status of the whole deployment: its route, its console page, and the problems on the
//! overview.

pub(crate) mod api;
pub(crate) mod deployment;
pub(crate) mod problems;
