//! Working with Debezium: adopted tables, CDC and cutovers.

mod poller;
