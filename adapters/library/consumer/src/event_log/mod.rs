//! A destination's log in PostgreSQL as a member's source.
//!
//! A log has one partition, which belongs to the process that holds the group's lease (`lease`).
//! That process reads the log (`reader`) whenever the process's one poll of all logs (`watch`)
//! shows new events. Other processes stand by. There are no commits, so the checkpoint is the only
//! position.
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
    pub watch: Arc<LogWatch>,
    pub losses: Arc<dyn LogLosses>,
    /// Each subscription has its own.
    pub delivered: Arc<Delivered>,
    /// Retention's default period.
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
        let _running = Running::start();
        tokio::select! {
            end = self.member.consume(&self.logs, stop) => end,
            never = serve_replays(&self.member, self) => match never {},
        }
    }
}
