//! Distinguishes a retry from a requeue or republish, for a broker that deduplicates by message id.
//!
//! Invariant: every attempt at one delivery has the same generation, in every process, and a later
//! delivery has another.

use crate::store::StoreError;
use std::collections::BTreeMap;

/// A delivery of an event that was requeued or resent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryGeneration {
    /// Counts the event's deliveries from 1.
    pub number: i64,
    /// The time of its latest resend in microseconds since the Unix epoch, or 0. A restore can
    /// repeat a number, but not a time.
    pub resent_at: i64,
}

/// Reads the delivery generations of in-flight events.
#[async_trait::async_trait]
pub trait DeliveryGenerations: Send + Sync {
    /// The generations by position, without the events that are in their first delivery.
    async fn generations(
        &self,
        positions: &[i64],
    ) -> Result<BTreeMap<i64, DeliveryGeneration>, StoreError>;
}
