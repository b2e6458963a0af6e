//! Wires Kafka: the producer, the subscriptions and the jobs that read topics.

mod address;
pub(crate) mod cdc;
pub(crate) mod copies;
pub(crate) mod login;
mod producer;
mod read_only;
pub(crate) mod sample;
mod subscriptions;
pub(crate) mod topics;

pub(crate) use producer::{KafkaBroker, configuration};
pub(crate) use read_only::ReadOnly;

use crate::runtime::database::Stores;
use crate::runtime::{LiveProfile, Runtime};
use outbound_traces::Traces;

/// Starts the tasks of `serve` that have their own Kafka clients.
/// A profile for JetStream configures none.
pub(crate) fn spawn_readers(
    runtime: &mut Runtime,
    profile: &LiveProfile,
    stores: &Stores,
    traces: &Traces,
) -> anyhow::Result<()> {
    cdc::spawn(runtime, profile, stores)?;
    subscriptions::spawn(runtime, profile, stores, traces);
    Ok(())
}
