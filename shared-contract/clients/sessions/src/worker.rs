//! The worker that runs a service's commands, each in one of a fixed number of *slots*.
//!
//! It *claims* queued commands from the database under a lease. It also runs the commands that an
//! *admission* (the saving of a new command) in this process has leased to it directly.
//!
//! Invariant: a shutdown starts every command that is already leased to the worker, because an
//! expired lease counts as a failed attempt.

use crate::calls::RunningCalls;
use crate::service::TokioTimer;
use crate::slots::{ActiveSlots, Leased, Slots};
use crate::{StoreError, Transaction};
use application_core::clock::Timer as _;
use application_core::stop::Stopped;
use futures_util::future::join_all;
use outbound_persistence_postgres::PostgresSessions;
use sessions_core::ports::ClaimedCommand;
use sessions_core::{Executed, Executor};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How often to poll for commands that another process admitted, or whose backoff has ended.
const POLL: Duration = Duration::from_millis(250);
/// How often to poll while the database is unavailable.
const POLL_AFTER_ERROR: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a cancelled handler to reach an `await`.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) store: Arc<PostgresSessions>,
    pub(crate) executor: Arc<Executor<Transaction>>,
    /// The running handlers of *external* commands, whose effects lie outside the database.
    pub(crate) calls: RunningCalls,
    pub(crate) slots: Arc<ActiveSlots>,
    pub(crate) concurrency: usize,
    pub(crate) drain_timeout: Duration,
}

/// The commands in flight. A claim is freed when its task ends.
#[derive(Default)]
struct Running {
    tasks: JoinSet<()>,
    claims: Vec<Weak<ClaimedCommand>>,
}

impl Worker {
    /// Runs commands until the shutdown, and then waits up to `drain_timeout` for the running ones.
    pub(crate) async fn run(&self, shutdown: Stopped) {
        let (slots, mut leased) = self.slots.open(self.concurrency);
        let mut running = Running::default();
        tokio::select! {
            () = self.claim_until(slots, shutdown) => {}
            () = self.start_each(&mut leased, &mut running) => {}
        }

        // The slots are dropped by now, but an admission that has reserved one may still fill it.
        let drained = async {
            self.start_each(&mut leased, &mut running).await;
            while running.tasks.join_next().await.is_some() {}
        };
        if timeout(self.drain_timeout, drained).await.is_err() {
            // An admission that commits from now on undoes its lease.
            drop(leased);
            self.cancel(running).await;
        }
    }

    /// Fills the free slots with queued commands until the shutdown.
    async fn claim_until(&self, slots: Arc<Slots>, mut shutdown: Stopped) {
        while !shutdown.is_requested() {
            // Until the queue is known to be empty, admissions must not take slots ahead of it.
            slots.set_backlog(true);
            let (token, free) = tokio::select! {
                () = &mut shutdown => return,
                reserved = slots.reserve_all() => reserved,
            };

            // After an error the queue is unknown, and the database may be a copy that runs nothing.
            let pause = match self.executor.claim(token, free.len()).await {
                Ok(claimed) => {
                    // A slot that stays free means that no further command is ready.
                    let is_full = claimed.len() == free.len();
                    for (slot, claim) in free.into_iter().zip(claimed) {
                        slot.fill(claim);
                    }
                    if is_full {
                        continue;
                    }
                    slots.set_backlog(false);
                    POLL
                }
                Err(error) => {
                    tracing::warn!(?error, "cannot claim session commands; retrying in 2 s");
                    drop(free);
                    POLL_AFTER_ERROR
                }
            };

            tokio::select! {
                () = &mut shutdown => return,
                () = self.store.submitted() => {}
                () = TokioTimer.sleep(pause) => {}
            }
        }
    }

    /// Starts each leased command, until no slot can be filled any more.
    async fn start_each(&self, leased: &mut Leased, running: &mut Running) {
        while let Some((claim, slot)) = leased.recv().await {
            // Forget the commands that have finished.
            while running.tasks.try_join_next().is_some() {}
            running.claims.retain(|claim| claim.strong_count() > 0);

            let (claim, executor) = (Arc::new(claim), Arc::clone(&self.executor));
            running.claims.push(Arc::downgrade(&claim));
            running.tasks.spawn(async move {
                log_result(&claim, executor.execute(&claim).await);
                drop(slot);
            });
        }
    }

    /// Aborts the commands that have outlasted the drain timeout.
    async fn cancel(&self, mut running: Running) {
        let claims = Vec::from_iter(running.claims.iter().filter_map(Weak::upgrade));
        tracing::warn!(
            commands = claims.len(),
            "shutdown timed out; running commands will be recovered when their leases expire"
        );

        running.tasks.shutdown().await;
        join_all(claims.iter().map(|claim| self.abandon_if_running(claim))).await;
    }

    /// Gives up on a command whose external handler ignores its cancellation, so that no other
    /// process recovers it while that call can still have an effect.
    async fn abandon_if_running(&self, claim: &ClaimedCommand) {
        let ended = self.calls.clone().ended(claim.command.id.clone());
        if timeout(CANCEL_TIMEOUT, ended).await.is_err() {
            log_result(claim, self.executor.abandon(claim).await);
        }
    }
}

fn log_result(claim: &ClaimedCommand, executed: Result<Executed, StoreError>) {
    let session = claim.command.session.as_str();
    let command = claim.command.id.as_str();
    let name = claim.command.name.as_str();
    let attempt = claim.attempt;

    match executed {
        Ok(Executed::Settled) => tracing::debug!(session, command, name, "command settled"),
        Ok(Executed::Retried(reason)) => {
            tracing::warn!(
                session,
                command,
                name,
                attempt,
                reason,
                "command attempt did not finish; it will be retried or reconciled"
            );
        }
        Ok(Executed::Abandoned(outcome, reason)) => {
            tracing::error!(
                session,
                command,
                name,
                outcome = outcome.as_str(),
                reason,
                "gave up on a command"
            );
        }
        Ok(Executed::Superseded) => {
            tracing::warn!(
                session,
                command,
                name,
                "another host took over the command; this attempt was rolled back"
            );
        }
        Err(error) => {
            tracing::error!(
                session,
                command,
                name,
                ?error,
                "cannot save a command's result; it will be recovered when its lease expires"
            );
        }
    }
}
