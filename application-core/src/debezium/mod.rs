//! Working with Debezium: adopted tables, CDC and cutovers.

pub mod adopt;
pub mod cdc;
pub mod cutover;
pub mod ports;
