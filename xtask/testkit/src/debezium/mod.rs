//! Kafka Connect with Debezium, and outboxes that are set up for CDC and cutovers.

pub mod cdc_fixture;
pub mod connect;
pub mod cutover_fixture;
