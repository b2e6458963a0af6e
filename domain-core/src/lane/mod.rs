//! Lanes: the part of the outbox that belongs to one partition of one destination.
//!
//! Invariant: an event's lane follows from its key alone, and one worker at a time sends it.

mod pace;
mod partition;
mod positions;

pub use pace::{Ending, Limits, Next, Pace};
pub use partition::{Partitioner, partition_of};
pub use positions::encode_positions;

use crate::identity::LogicalDestinationId;

/// The queue of one partition of a destination.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane {
    /// Its number in this outbox.
    pub number: i32,
    /// The destination it belongs to.
    pub destination: LogicalDestinationId,
    /// The destination's partition that it is sent to.
    pub partition: i32,
}
