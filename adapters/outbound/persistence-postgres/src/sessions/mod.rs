//! Stores idempotent commands. Each belongs to a *session*, a log of numbered updates that records
//! every command's acceptance, progress and outcome.

mod admission;
pub(crate) mod commands;
mod followers;
pub(crate) mod queue;
