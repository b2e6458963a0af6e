//! Idempotent commands.

pub(crate) mod commands;
pub(crate) mod queue;
