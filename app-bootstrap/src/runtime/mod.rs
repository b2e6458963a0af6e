//! Runs the long-lived tasks of `serve`, `dev` and `demo`.
//!
//! Invariant: a task or thread that dies stops the process with its cause.

pub(crate) mod descriptor;
pub(crate) mod development_mark;
#[cfg(feature = "qualification")]
pub(crate) mod fault;
pub(crate) mod intervals;
pub(crate) mod nats;
pub(crate) mod operator_endpoint;
mod panics;
pub(crate) mod process;
pub(crate) mod reload;
pub(crate) mod services;
pub(crate) mod signals;
pub(crate) mod status_endpoints;
mod supervisor;
#[cfg(test)]
mod tests;
pub(crate) mod webhook;

pub(crate) use supervisor::Supervisor;
