//! The background jobs that run beside the relay.

mod depth;
mod maintenance;
pub(crate) mod topics;
