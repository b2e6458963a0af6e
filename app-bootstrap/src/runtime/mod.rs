//! The supervised runtime of `serve`, `dev` and `demo`. Start reading at [`Runtime`].
//!
//! Invariant: a task or thread that dies stops the process with its cause. The outbox's broker is
//! known here only as a [`ManagedBroker`] or through the relay's port.

pub(crate) mod audit;
mod broker;
mod certificates;
mod changes;
pub(crate) mod database;
pub(crate) mod descriptor;
pub(crate) mod development_mark;
pub(crate) mod exposure;
#[cfg(feature = "qualification")]
pub(crate) mod fault;
mod host;
pub(crate) mod intervals;
mod lifecycle;
mod live_profile;
pub(crate) mod member;
pub(crate) mod nats;
pub(crate) mod new_subscription;
pub(crate) mod operator_endpoint;
mod panics;
mod probe;
pub(crate) mod process;
pub(crate) mod reload;
pub(crate) mod schema_watch;
pub(crate) mod signals;
pub(crate) mod status_endpoints;
pub(crate) mod subscriptions;
mod supervisor;
#[cfg(test)]
mod tests;
pub(crate) mod unused_partitions;
mod watchdog;
pub(crate) mod webhook;

pub(crate) use broker::{BrokerStatus, ManagedBroker};
pub(crate) use host::Host;
pub(crate) use lifecycle::{RelayOptions, Runtime};
pub(crate) use live_profile::LiveProfile;
