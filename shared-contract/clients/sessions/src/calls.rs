//! Tracks the running handlers of *external* commands, whose effects lie outside the database, so
//! that this process never runs two calls for one command at once.
//!
//! A handler that blocks its thread outlives its timeout and its lease.
//! Its effect is unknown until it returns.

use domain_core::identity::CommandId;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The commands whose handler or hook has not returned. Clones share the set.
#[derive(Clone, Default)]
pub(crate) struct RunningCalls(watch::Sender<BTreeSet<CommandId>>);

/// Counts as running until it is dropped.
pub(crate) struct RunningCall {
    calls: watch::Sender<BTreeSet<CommandId>>,
    command: CommandId,
}

impl RunningCalls {
    /// Returns `None` if an earlier call for the command is still running.
    pub(crate) fn begin(&self, command: &CommandId) -> Option<RunningCall> {
        let is_first = self.0.send_if_modified(|running| running.insert(command.clone()));
        is_first.then(|| RunningCall { calls: self.0.clone(), command: command.clone() })
    }

    /// Waits until no call for the command is running.
    pub(crate) async fn ended(self, command: CommandId) {
        // The channel cannot close, because `self` is a sender.
        drop(self.0.subscribe().wait_for(|running| !running.contains(&command)).await);
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        self.calls.send_if_modified(|running| running.remove(&self.command));
    }
}
