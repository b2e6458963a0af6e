//! Idempotent commands.

pub(crate) mod commands;
mod followers;
pub(crate) mod queue;
