//! Working with Debezium: adopted tables, CDC and cutovers.

pub(crate) mod adopt;
pub(crate) mod cdc;
pub(crate) mod cutover;
