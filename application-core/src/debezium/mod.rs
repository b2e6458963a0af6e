//! The use cases that involve Debezium: replacing a connector on an existing outbox table
//! (`adopt`), publishing the outbox through a managed connector (`cdc`), and changing the publisher
//! in resumable steps (`cutover`).

pub mod adopt;
pub mod cdc;
pub mod cutover;
pub mod ports;
