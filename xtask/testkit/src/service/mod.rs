//! A service that runs the `countersign` binary, and the programs around it.

pub mod app;
pub mod backlog;
pub mod billing;
pub(crate) mod cleanup;
pub mod crash;
pub mod jetstream;
pub mod mock_registry;
pub mod receiver;
pub mod registry;
pub mod second_operator;
