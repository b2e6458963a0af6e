//! Prometheus metrics, OpenTelemetry spans, and log output for health changes and background jobs.
//!
//! Invariant: nothing from an event's payload or ids becomes a metric label.
#![forbid(unsafe_code)]

mod log;
mod metrics;
mod traces;

pub use log::log_entries;
pub use metrics::{CdcSample, ConsumerMetrics, Metrics, NatsMetrics, ProducerUsage};

pub use traces::Traces;
