//! Runs the long-lived tasks of `serve`, `dev` and `demo`.
//!
//! Invariant: a task or thread that dies stops the process with its cause.

#[cfg(feature = "qualification")]
pub(crate) mod fault;
pub(crate) mod intervals;
mod panics;
mod supervisor;
#[cfg(test)]
mod tests;

pub(crate) use supervisor::Supervisor;
