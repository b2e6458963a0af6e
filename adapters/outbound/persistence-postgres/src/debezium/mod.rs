//! Working with Debezium: adopted tables, CDC and cutovers.

mod adopt;
mod cdc;
mod cutover;
