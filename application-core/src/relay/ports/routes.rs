//! Which destinations a relay worker can send to, and on which cluster.
//!
//! Invariant: a worker leases only the lanes of its own destinations, and all workers of a
//! destination use one cluster.

use domain_core::identity::LogicalDestinationId;
use std::collections::BTreeMap;

/// The destinations that a broker client is configured for, and the cluster that it is connected
/// to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Routes {
    /// Each destination with its topic, whether or not that is usable now.
    pub destinations: BTreeMap<LogicalDestinationId, String>,
    /// The cluster id that the brokers reported last, if they have reported one.
    pub cluster_id: Option<String>,
}

/// A problem that the store found in the routes of its workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteProblem {
    /// The affected destination.
    pub destination: LogicalDestinationId,
    /// The problem.
    pub kind: RouteProblemKind,
}

/// The kinds of [`RouteProblem`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteProblemKind {
    /// This worker is connected to another cluster, and gets none of the destination's lanes.
    ClusterRefused {
        /// The destination's cluster.
        active: String,
        /// This worker's cluster.
        own: String,
    },
    /// The destination recently moved to this worker's cluster, and no operator has accepted that.
    ClusterChanged {
        /// The destination's cluster.
        active: String,
        /// The cluster that earlier events were sent to.
        previous: String,
    },
    /// The database is a detached copy, and this worker's topic belongs to its original. The worker
    /// gets none of the destination's lanes.
    OriginalTopic,
    /// The destination has pending events, and no worker serves it.
    Unserved,
}

impl RouteProblem {
    /// A problem of `destination`.
    pub fn new(destination: LogicalDestinationId, kind: RouteProblemKind) -> Self {
        Self { destination, kind }
    }
}
