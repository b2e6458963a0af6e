//! The use cases that involve Debezium: replacing a connector on an existing outbox table
//! (`adopt`), publishing the outbox through a managed connector (`cdc`), and changing the publisher
//! in resumable steps (`cutover`).
//!
//! An *adopted* table is an application's own outbox table, whose rows a trigger captures for the
//! relay. A *sentinel* is a test event that proves that a publisher works, and a *ticket* is the
//! fencing token of the process that runs a cutover. `cdc` defines gap, shadow and unconfirmed.

pub mod adopt;
pub mod cdc;
pub mod cutover;
pub mod ports;
