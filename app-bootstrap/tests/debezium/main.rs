//! The binary with real PostgreSQL, Kafka, Kafka Connect and Debezium: CDC, table adoption and cutovers.
//!
//! Invariant: results are read from the database and the topic, not from the product's own reports.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod adopt_differential;
mod adopt_fixture;
mod adopt_handover;
mod adopt_table;
mod cdc_active;
mod cdc_faults;
mod cdc_fixture;
mod cdc_gaps;
mod cdc_ports;
mod cdc_shadow;
mod connect;
mod cutover;
mod cutover_acls;
mod cutover_fixture;
mod cutover_guards;
mod formats_router;

#[expect(dead_code, reason = "shared with the other test targets")]
#[path = "../it/scene.rs"]
mod scene;
#[path = "../it/second_operator.rs"]
mod second_operator;
#[expect(dead_code, reason = "shared with the other test targets")]
#[path = "../faults/server.rs"]
mod server;

use std::time::Duration;

/// Lets time pass, for a fault that is defined by its duration.
async fn pass(time: Duration) {
    let never = std::future::pending::<()>();
    assert!(tokio::time::timeout(time, never).await.is_err());
}
