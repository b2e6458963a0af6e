//! The embedded broker: its file format and, with the `broker` feature, the relay's publisher.
//!
//! A broker file holds one event type, [`EnvelopePublished`] version 1. Consumers read it like any
//! journal and decode each record with [`EnvelopePublished::read`]. The values that other brokers
//! carry in the `id`, `contract-id` and `payload-version` headers are in the envelope. `tracestate`
//! is not stored.
//!
//! Invariant: envelopes are read back byte for byte.

#[cfg(feature = "broker")]
mod publisher;
mod record;

use std::sync::Arc;

use crate::Registry;

#[cfg(feature = "broker")]
pub use publisher::JournalBroker;
pub use record::{EnvelopePublished, EnvelopePublishedV1, MAX_ENVELOPE_BYTES};

/// The registry of a broker's file.
pub fn registry() -> Arc<Registry> {
    Arc::new(Registry::of(EnvelopePublishedV1))
}
