//! The `contracts` and `config check` commands.

pub(crate) mod compatibility;
pub(crate) mod contract;
