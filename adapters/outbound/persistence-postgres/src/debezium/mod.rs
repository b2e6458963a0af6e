//! Storage for running beside Debezium, or replacing it.
//!
//! - `adopt` makes the relay publish an application's existing outbox table.
//! - `cdc` tracks the Debezium connectors that publish Countersign's own outbox.
//! - `cutover` records the progress of a change from one publisher to another.

mod adopt;
mod cdc;
mod cutover;
