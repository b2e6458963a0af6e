//! The binary with real PostgreSQL, Kafka, Kafka Connect and Debezium: CDC, table adoption and
//! cutovers.
//!
//! Invariant: results are read from the database and the topic, not from the product's own reports.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod adopt_ddl;
mod adopt_differential;
mod adopt_fixture;
mod adopt_handover;
mod adopt_queue;
mod adopt_registry;
mod adopt_settings;
mod adopt_slot;
mod adopt_source;
mod adopt_table;
mod cdc_active;
mod cdc_faults;
mod cdc_gaps;
mod cdc_ports;
mod cdc_retired;
mod cdc_scheduled;
mod cdc_shadow;
mod cutover;
mod cutover_acls;
mod cutover_guards;
mod formats_router;
mod neighbour;

use testkit::debezium::{cdc_fixture, connect, cutover_fixture};
use testkit::server;
use testkit::service::{app, second_operator};
use testkit::wait::pass;

// See `docs/reference/exit-codes.md`.
const EXIT_PROBLEM_FOUND: i32 = 7;
const EXIT_REJECTED: i32 = 10;
