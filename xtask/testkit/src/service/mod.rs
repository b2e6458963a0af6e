//! A service that runs the `countersign` binary, and the programs around it.

pub mod billing;
pub mod jetstream;
pub mod receiver;
pub mod scene;
pub mod second_operator;
