//! The commands that work with Debezium.
//!
//! - `adopt` takes over an application's own outbox table from its connector or poller.
//! - `cdc` concerns a connector that publishes Countersign's outbox by change data capture.
//! - `cutover` switches publishing between that connector and the relay.

pub(crate) mod adopt;
pub(crate) mod cdc;
pub(crate) mod cutover;
