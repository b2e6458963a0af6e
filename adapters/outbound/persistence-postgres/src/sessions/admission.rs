//! Admits a new command, which appends it to its session's log. The same statement leases it if a
//! worker in this process has a free *slot* in which to run its handler at once.
//!
//! Invariant: a handler starts only after its admission has committed. A lease whose handler does
//! not start is undone, because its expiry would make an external command `uncertain`.

use super::followers::Followers;
use crate::PostgresStore;
use crate::store::{Statement, Tx};
use application_core::operator::ports::rows::Row as _;
use application_core::store::StoreError;
use domain_core::command::{Command, Update, UpdateKind};
use domain_core::identity::ClaimToken;
use domain_core::instant::DatabaseInstant;
use sessions_core::ports::{
    ClaimedCommand, CommandRoute, NewAdmission, ReservedSlot, StoredSession, WaitsFor,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval};

const UNLEASE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// `None` if the command was not admitted.
type Answer = Result<Option<NewAdmission>, StoreError>;

/// A command to admit, and whom to tell about it.
pub(super) struct Admission {
    pub(super) store: PostgresStore,
    /// The clients in this process that stream the session's updates.
    pub(super) followers: Followers,
    /// Wakes the worker, if the command is left in the queue.
    pub(super) claimable: Arc<Notify>,
    /// The id of the store that the client knows. It changes if the store is replaced.
    pub(super) expected_identity: Option<String>,
    /// The session as it was when the submitter's access was checked.
    pub(super) authorized: StoredSession,
    pub(super) command: Command,
    pub(super) submitter: String,
    pub(super) lease: Duration,
    /// What the command waits for unless it is leased.
    pub(super) if_queued: WaitsFor,
}

/// The result of `admit_command`.
struct Saved {
    admission: NewAdmission,
    written_at: DatabaseInstant,
    /// The session's state, if the command was leased.
    state: Option<String>,
}

impl Admission {
    /// Continues in a task of its own, so that a client's disconnect cannot strand the lease.
    pub(super) async fn run(self, slot: Option<Box<dyn ReservedSlot>>) -> Answer {
        let (answer, answered) = oneshot::channel();
        tokio::spawn(self.admit(slot, answer));

        let stopped = |_| Err(StoreError::OutcomeUnknown("the runtime is shutting down".into()));
        answered.await.unwrap_or_else(stopped)
    }

    /// Saves the command, answers the caller, and then starts the handler or wakes a worker.
    async fn admit(self, slot: Option<Box<dyn ReservedSlot>>, answer: oneshot::Sender<Answer>) {
        let worker = slot.as_ref().map(|slot| slot.token());
        let saved = match self.save(worker.as_ref()).await {
            Ok(Some(saved)) => saved,
            Ok(None) => return drop(answer.send(Ok(None))),
            Err(error) => {
                let may_have_committed = matches!(error, StoreError::OutcomeUnknown(_));
                drop(answer.send(Err(error)));

                // The slot is kept meanwhile, so that a shutdown waits for this.
                if let Some(worker) = worker.filter(|_| may_have_committed) {
                    self.unlease(worker).await;
                }
                return;
            }
        };

        self.publish(&saved);
        drop(answer.send(Ok(Some(saved.admission))));

        let Some((slot, state)) = slot.zip(saved.state) else {
            return self.claimable.notify_one();
        };
        let worker = slot.token();
        if !slot.start(self.claim(worker, state)) {
            self.unlease(worker).await;
        }
    }

    async fn save(&self, worker: Option<&ClaimToken>) -> Result<Option<Saved>, StoreError> {
        let save = async |mut tx: Tx| {
            let rows = tx.fetch(self.statement(worker)).await?;
            let row = rows.row()?;
            let Some(sequence) = row.get("sequence")? else {
                return tx.rollback().await.map(|()| None);
            };

            let saved = Saved {
                admission: NewAdmission { identity: row.get("id")?, sequence },
                written_at: row.instant("written_at")?,
                state: row.get("state")?,
            };
            tx.commit().await.map(|()| Some(saved))
        };
        self.store.run(save).await
    }

    fn statement<'q>(&'q self, worker: Option<&'q ClaimToken>) -> Statement<'q> {
        let StoredSession { session, creator, .. } = &self.authorized;
        sqlx::query(
            "SELECT * FROM countersign.admit_command($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)",
        )
        .bind(session.id.as_str())
        .bind(self.command.id.as_str())
        .bind(self.command.name.as_str())
        .bind(&self.command.input)
        .bind(&self.submitter)
        .bind(self.expected_identity.as_deref())
        .bind(session.actor.as_str())
        .bind(&session.profile)
        .bind(creator.as_ref().map(|creator| creator.as_str()))
        .bind(worker.map(|worker| &worker.as_bytes()[..]))
        .bind(self.lease.as_secs_f64())
    }

    /// Passes the command's `ACCEPTED` update to the session's followers.
    fn publish(&self, saved: &Saved) {
        let NewAdmission { identity, sequence } = saved.admission.clone();
        let accepted = Update {
            sequence,
            command: self.command.id.clone(),
            kind: UpdateKind::Accepted,
            name: Some(self.command.name.clone()),
            data: String::new(),
            written_at: saved.written_at,
        };

        let session = StoredSession { head: sequence, ..self.authorized.clone() };
        let waits_for = if saved.state.is_some() { WaitsFor::Nothing } else { self.if_queued };
        self.followers.publish(identity, session, vec![accepted], waits_for);
    }

    /// The command as a worker would have claimed it for its first attempt.
    fn claim(&self, worker: ClaimToken, state: String) -> ClaimedCommand {
        let session = &self.authorized.session;
        ClaimedCommand {
            worker,
            route: CommandRoute {
                actor: session.actor.clone(),
                profile: session.profile.clone(),
                name: self.command.name.clone(),
            },
            command: self.command.clone(),
            submitter: Some(self.submitter.clone()),
            state,
            attempt: 1,
            failures: 0,
            in_doubt: false,
            cancel_requested: false,
        }
    }

    /// Returns the command to the queue. It keeps trying for the lease's length, after which any
    /// worker can take the command over.
    async fn unlease(&self, worker: ClaimToken) {
        let unlease = || {
            sqlx::query("SELECT countersign.unlease_command($1, $2, $3)")
                .bind(self.command.session.as_str())
                .bind(self.command.id.as_str())
                .bind(&worker.as_bytes()[..])
        };

        let expiry = Instant::now() + self.lease;
        let mut attempts = interval(UNLEASE_RETRY_INTERVAL);
        attempts.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while attempts.tick().await < expiry {
            if self.store.run_query(unlease).await.is_ok() {
                return self.claimable.notify_one();
            }
        }
    }
}
