//! A destination's optional settings, and the capability level that keeps older relays from serving newer settings.

use domain_core::lane::Partitioner;
use std::collections::BTreeMap;

/// The highest capability level of a destination that this release can serve. Level 1 has declared headers, and level 2
/// the registry formats.
pub const CAPABILITY_LEVEL: i32 = 2;

/// How a destination's records fit a topic that others use too.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DestinationOptions {
    /// Assigns record keys to partitions.
    pub partitioner: Partitioner,
    /// The declarations of a [`HeaderSet`](super::HeaderSet).
    pub headers: BTreeMap<String, String>,
    /// Whether an append replaces an invalid correlation or causation id instead of failing.
    pub normalizes_request_ids: bool,
    /// The schemas to pin, if the destination has a registry format.
    pub new_pins: Vec<super::SchemaPin>,
}
