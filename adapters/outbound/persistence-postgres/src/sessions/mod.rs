//! Idempotent commands.

mod admission;
pub(crate) mod commands;
mod followers;
pub(crate) mod queue;
