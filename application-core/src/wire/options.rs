//! A destination's optional settings, which `contracts publish` copies from the profile to the
//! database. Some raise the destination's *capability level*. A relay serves only destinations up
//! to its own level, so during an upgrade an older relay cannot send records that ignore a newer
//! setting.

use domain_core::lane::Partitioner;
use std::collections::BTreeMap;

/// The highest capability level that this release's relay can serve. A destination needs level 1 if
/// it declares extra headers, and level 2 if it uses a schema registry format.
pub const CAPABILITY_LEVEL: i32 = 2;

/// Settings that make a destination's records match the conventions of a topic's other producers
/// and consumers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DestinationOptions {
    /// Assigns record keys to partitions.
    pub partitioner: Partitioner,
    /// Extra record headers: each name with its source, which is a constant, an envelope field or a
    /// payload field.
    pub headers: BTreeMap<String, String>,
    /// Whether an invalid correlation or causation id becomes a readable prefix plus a hash, or
    /// fails the append.
    pub normalizes_request_ids: bool,
    /// For a schema registry format: the schemas and registry ids to store (pin) for encoding each
    /// contract version.
    pub new_pins: Vec<super::SchemaPin>,
}
