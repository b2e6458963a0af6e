//! An in-memory model of Kafka with one partition per lane. It has idempotent producers and atomic
//! batches, and requests can arrive after their sender has timed out.
//!
//! Invariant: records enter a partition only through `append`, which keeps a producer's batches in
//! order, drops duplicates and rejects a batch after a gap.

mod client;
mod cluster;

pub use client::{BrokerBug, FakeBroker};
pub use cluster::{Cluster, Faults, UNACCEPTABLE};
