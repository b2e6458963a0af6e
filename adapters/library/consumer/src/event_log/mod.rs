//! Lets a subscription read from PostgreSQL instead of a broker. A destination without a broker
//! keeps its events in a *log* there, and a *member* is one process of the subscription.
//!
//! A log has one partition, which belongs to the process that holds the group's lease (`lease`).
//! That process reads the log (`reader`) whenever the process's one poll of all logs (`watch`)
//! shows new events. Other processes stand by. There are no commits, so the only position is the
//! *checkpoint*, the offset that is saved in the database.
//!
//! Invariant: a member starts no request after its lease may have lapsed, unless its process was
//! suspended in between. The inbox then still keeps each key's order.

mod delivered;
mod lease;
mod reader;
mod replay;
mod source;
mod watch;

pub use delivered::Delivered;
pub use watch::LogWatch;

use crate::error::ConsumerError;
use crate::member::Member;
use crate::memory::Running;
use crate::replay_requests::serve_replays;
use application_core::inbox::ports::{EventLog, LogLosses};
use std::sync::Arc;
use std::time::Duration;

/// The only partition of a log.
const PARTITION: i32 = 0;

/// A process's access to the logs, which its subscriptions share.
#[derive(Clone)]
pub struct Logs {
    /// Reads events.
    pub reader: Arc<dyn EventLog>,
    /// Holds the leases. It should not share connections with the inboxes, which can be busy.
    pub leases: Arc<dyn EventLog>,
    /// Polls the ends of the logs.
    pub watch: Arc<LogWatch>,
    /// Records delivered events that the database has lost, as in a failover.
    pub losses: Arc<dyn LogLosses>,
    /// The latest delivered events, which reveal such a loss. Each subscription has its own.
    pub delivered: Arc<Delivered>,
    /// How long events are kept by default.
    pub retention: Duration,
}

/// Consumes one log.
pub struct LogConsumer {
    /// Its topic must be a log's, and its inbox must keep checkpoints.
    pub member: Member,
    pub logs: Logs,
}

impl LogConsumer {
    /// Consumes and serves replays until `stop` completes. It then finishes the requests in flight,
    /// saves its checkpoint and gives up its lease.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<(), ConsumerError> {
        // The guard counts this consumer as running, for the process's memory budget.
        let _running = Running::start();
        tokio::select! {
            end = self.member.consume(&self.logs, stop) => end,
            never = serve_replays(&self.member, self) => match never {},
        }
    }
}
