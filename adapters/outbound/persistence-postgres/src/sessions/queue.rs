//! Stores command sessions, which are created on demand, and the queue of their commands.
//!
//! A *session* is a numbered log of *updates*, and `head` is its latest number. A command is
//! *admitted* by appending its first update. A worker then claims it under a lease, runs its
//! handler, and *settles* it by appending the outcome. A session's commands run one at a time.
//! *Followers* are the clients that stream a session's updates. An `identity` is this store's
//! random id, by which a client notices that the store was replaced.
//!
//! A command may have an *effect check*: a second application function, which finds out whether an
//! interrupted attempt took effect outside the database. One attempt can run it and the handler.
//!
//! Invariant: a transaction that locks both a session and a pending command locks the session
//! first. No row is locked while a handler runs, so its session keeps admitting commands,
//! cancellations included.

use crate::columns::{Columns, Rows};
use crate::connection::LocalSettings;
use crate::connection::Pool;
use crate::errors::{Fault, Result};
use crate::sessions::admission::Admission;
use crate::sessions::commands::{admit, append, append_admission, identity, require_identity};
use crate::sessions::followers::Followers;
use crate::store::{Statement, Tx, late};
use crate::{PostgresStore, literal};
use application_core::operator::ports::rows::{self, Decoded, Row as _};
use application_core::store::StoreError;
use domain_core::command::{Command, Receipt, Update, UpdateKind};
use domain_core::identity::{ClaimToken, CommandId, OperatorId, SessionId};
use serde_json::json;
use sessions_core::ports::{
    ClaimedCommand, CommandLease, CommandQueue, CommandRetry, CommandRoute, CommandSettled,
    CommandSettlement, LocalWorker, NewAdmission, SerializationFailure, SessionCommits,
    SessionSnapshot, SessionStore, StoredSession, WaitsFor,
};
use sessions_core::{LEASE, Session};
use sqlx::{Postgres, Transaction};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OnceCell};
use tokio::time::timeout;

const SESSION: &str = "SELECT session, actor, profile, capacity, creator, head, state \
                         FROM countersign.command_session WHERE session = $1";

/// The columns of `read_session`, for callers that do not need the session's application state. It
/// can have 60 KiB, so an empty string takes its place and the row still decodes.
const WITHOUT_STATE: &str = "id, session, actor, profile, capacity, creator, head, '' AS state, \
                             sequence, command_id, kind, name, data, written_at";

type HandlerTx = Transaction<'static, Postgres>;

/// The store of a session host. Its database user needs the role `countersign_session`.
pub struct PostgresSessions {
    store: PostgresStore,
    /// The same store, for a transaction that only calls a function.
    functions: PostgresStore,
    /// The connections for handlers' transactions.
    handlers: Pool,
    /// Wakes this process's worker when a command may be ready to claim.
    claimable: Arc<Notify>,
    followers: Followers,
    worker: Option<Arc<dyn LocalWorker>>,
    /// The longest that the handler and the effect check of one attempt can take together.
    longest_attempt: Duration,
    /// Caches the result of [`Self::leases_whole_attempts`].
    snapshot_isolation: OnceCell<bool>,
}

impl PostgresSessions {
    /// Uses the store's database, with up to `connections` more for handlers.
    pub fn new(store: &PostgresStore, connections: u32) -> Self {
        Self {
            store: store.clone(),
            functions: store.without_planner_settings(),
            handlers: store.pool.for_handlers(connections),
            claimable: Arc::default(),
            followers: Followers::default(),
            worker: None,
            longest_attempt: Duration::ZERO,
            snapshot_isolation: OnceCell::new(),
        }
    }

    /// Declares the executor's time limit. It is needed if handlers run on an application's pool.
    #[must_use]
    pub fn with_handler_timeout(mut self, timeout: Duration) -> Self {
        let acquire = self.handlers.borrowed().map(|pool| pool.options().get_acquire_timeout());
        // The handler and the effect check each wait for a connection, and each has the time limit.
        self.longest_attempt = 2 * (timeout + acquire.unwrap_or_default());
        self
    }

    /// Lets an admission lease its command to this worker.
    #[must_use]
    pub fn with_local_worker(mut self, worker: Arc<dyn LocalWorker>) -> Self {
        self.worker = Some(worker);
        self
    }

    /// Whether a lease covers a whole attempt instead of being renewed. A transaction that reads
    /// from one snapshot cannot settle a command whose row was updated after it began.
    async fn leases_whole_attempts(&self) -> Result<bool> {
        let find = || self.handlers.has_snapshot_isolation();
        self.snapshot_isolation.get_or_try_init(find).await.copied()
    }

    fn lease_length(&self, lease: Duration, covers_attempt: bool) -> Duration {
        if covers_attempt { lease + self.longest_attempt } else { lease }
    }

    fn queued_commands_wait_for(&self) -> WaitsFor {
        match &self.worker {
            Some(worker) if worker.is_active() => WaitsFor::AnyWorker,
            _ => WaitsFor::OtherProcess,
        }
    }

    async fn read(
        &self,
        columns: &str,
        id: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<SessionSnapshot>, StoreError> {
        let id = literal::text(id.as_str());
        let read =
            format!("SELECT {columns} FROM countersign.read_session({id}, {after}, {limit})");
        Ok(Some(snapshot(&self.store.look_up(&read).await?)?))
    }

    /// Tells the followers and the worker about a saved result of `finish_command`.
    fn announce(
        &self,
        row: Columns<'_>,
        claim: &ClaimedCommand,
        settlement: &CommandSettlement,
    ) -> Decoded<()> {
        let mut waits_for = WaitsFor::Nothing;
        if row.get("has_next")? {
            waits_for = self.queued_commands_wait_for();
            self.claimable.notify_one();
        }

        let (stored, written_at) = (stored_session(row)?, row.instant("written_at")?);
        // The settlement's updates are the session's latest, so they end at its head.
        let first = stored.head + 1 - settlement.updates.len() as i64;
        let updates = (first..).zip(&settlement.updates).map(|(sequence, report)| Update {
            sequence,
            command: claim.command.id.clone(),
            kind: report.kind,
            name: report.name.clone(),
            data: report.data.clone(),
            written_at,
        });

        // `id` is the store's identity, a single row of `command_host`, so it is null only if that
        // row is missing. Updates cannot be passed on without it. The followers are then only
        // woken, and read the session from the database themselves.
        match row.get("id")? {
            Some(identity) => {
                self.followers.publish(identity, stored, updates.collect(), waits_for)
            }
            None => self.followers.wake(&claim.command.session),
        }
        Ok(())
    }

    /// Returns when this process has admitted a command or let one move up, so that its worker need
    /// not wait for the next poll.
    pub async fn submitted(&self) {
        self.claimable.notified().await;
    }

    /// After a pooler has mixed up prepared statements, the next attempt does without them.
    fn store_error(&self, fault: Fault) -> StoreError {
        if matches!(fault, Fault::Pooled(_)) {
            self.handlers.hosts().statements.stop_reusing();
        }
        fault.into()
    }

    /// Runs `settle` in the handler's transaction, and commits only if the result was saved.
    async fn commit(&self, mut tx: HandlerTx, settle: Statement<'_>) -> Result<Rows, StoreError> {
        let deadline = self.store.deadline;
        let failure = |error, classify: fn(sqlx::Error) -> Fault| {
            let is_serialization_failure_or_deadlock = Fault::is_again(&error);
            if is_serialization_failure_or_deadlock {
                StoreError::Unavailable(Box::<SerializationFailure>::default())
            } else {
                self.store_error(classify(error))
            }
        };

        // This fails if the handler ignored a failed statement, where COMMIT would silently roll
        // back.
        let rows = timeout(deadline, settle.persistent(false).fetch_all(&mut *tx))
            .await
            .unwrap_or_else(|_| Err(late()));
        let rows = Rows(rows.map_err(|error| failure(error, Fault::from))?);
        if settled(rows.row()?)? == CommandSettled::Saved {
            let committed = timeout(deadline, tx.commit()).await.unwrap_or_else(|_| Err(late()));
            committed.map_err(|error| failure(error, Fault::of_commit))?;
        }
        Ok(rows)
    }
}

#[async_trait::async_trait]
impl SessionStore for PostgresSessions {
    async fn session(&self, id: &SessionId) -> Result<Option<StoredSession>, StoreError> {
        Ok(self.snapshot(id, 0, 0).await?.and_then(|snapshot| snapshot.session))
    }

    async fn snapshot(
        &self,
        id: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<SessionSnapshot>, StoreError> {
        self.read("*", id, after, limit).await
    }

    async fn snapshot_without_state(
        &self,
        id: &SessionId,
        after: i64,
        limit: u32,
    ) -> Result<Option<SessionSnapshot>, StoreError> {
        self.read(WITHOUT_STATE, id, after, limit).await
    }

    fn follow(&self, id: &SessionId) -> SessionCommits {
        self.followers.subscribe(id)
    }

    /// The fast path of `submit`, which can also lease the command to this process's worker.
    ///
    /// Returns `None`, and changes nothing, unless the command is new and its session has room and
    /// still matches `authorized`, the copy that the caller checked permissions against. `submit`
    /// handles those other cases.
    async fn admit_new(
        &self,
        identity: Option<&str>,
        authorized: &StoredSession,
        command: &Command,
        submitter: &str,
    ) -> Result<Option<NewAdmission>, StoreError> {
        // The lease's length depends on `leases_whole_attempts`, which the worker's first claim
        // caches. Until then, commands are queued without a lease.
        let covers_attempt = self.snapshot_isolation.get().copied();
        let worker = self.worker.as_ref().filter(|_| covers_attempt.is_some());

        let admission = Admission {
            store: self.functions.clone(),
            followers: self.followers.clone(),
            claimable: Arc::clone(&self.claimable),
            expected_identity: identity.map(str::to_owned),
            authorized: authorized.clone(),
            command: command.clone(),
            submitter: submitter.to_owned(),
            lease: self.lease_length(LEASE, covers_attempt == Some(true)),
            if_queued: self.queued_commands_wait_for(),
        };
        admission.run(worker.and_then(|worker| worker.reserve())).await
    }

    async fn create(
        &self,
        session: &Session,
        creator: &OperatorId,
    ) -> Result<StoredSession, StoreError> {
        let create = async |mut tx: Tx| {
            let insert = "INSERT INTO countersign.command_session (session, actor, profile, capacity, creator) \
                          VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING";
            let insert = sqlx::query(insert)
                .bind(session.id.as_str())
                .bind(session.actor.as_str())
                .bind(&session.profile)
                .bind(session.capacity)
                .bind(creator.as_str());
            tx.execute(insert).await?;
            let read = sqlx::query(SESSION).bind(session.id.as_str());
            Ok(stored_session(tx.fetch_and_commit(read).await?.row()?)?)
        };
        self.store.run(create).await
    }

    /// Admits and queues a command, or returns a receipt that says why it was not admitted.
    async fn submit(
        &self,
        identity: Option<&str>,
        command: &Command,
        submitter: &str,
    ) -> Result<Receipt, StoreError> {
        let submit = async |mut tx: Tx| {
            require_identity(&mut tx, identity).await?;

            // Most commands are new, so try the append first. Only if it adds nothing does `admit`
            // run the queries that tell a used command id from a missing or full session.
            let receipt = match append_admission(&mut tx, command).await? {
                Some(sequence) => Receipt::Accepted(sequence),
                None => admit(&mut tx, command).await?,
            };
            let Receipt::Accepted(sequence) = receipt else {
                return tx.rollback().await.map(|()| receipt);
            };

            // A command behind another of its session is due at 'infinity', so no worker claims it.
            // `dequeue_command` makes it due when its predecessor leaves the queue.
            let queue = "INSERT INTO countersign.command_pending (session, sequence, command_id, submitter, due_at) \
                         VALUES ($1, $2, $3, $4, CASE WHEN EXISTS (SELECT FROM countersign.command_pending WHERE session = $1) \
                                                      THEN 'infinity' ELSE now() END)";
            let queue = sqlx::query(queue)
                .bind(command.session.as_str())
                .bind(sequence)
                .bind(command.id.as_str())
                .bind(submitter);

            tx.fetch_and_commit(queue).await?;
            self.claimable.notify_one();
            self.followers.wake(&command.session);
            Ok(receipt)
        };
        self.store.run(submit).await
    }

    async fn cancel(
        &self,
        identity: Option<&str>,
        command: &Command,
        target: &CommandId,
    ) -> Result<Receipt, StoreError> {
        let cancel = async |mut tx: Tx| {
            require_identity(&mut tx, identity).await?;
            let receipt = admit(&mut tx, command).await?;
            if !matches!(receipt, Receipt::Accepted(_)) {
                return tx.rollback().await.map(|()| receipt);
            }

            let session = &command.session;
            let request = "UPDATE countersign.command_pending SET cancel_requested = true \
                            WHERE session = $1 AND command_id = $2 RETURNING owner IS NULL AND NOT in_doubt AS idle";
            let request = sqlx::query(request).bind(session.as_str()).bind(target.as_str());

            // An idle command is cancelled at once: it has no worker, and is not `in_doubt`, which
            // means that an earlier attempt may have had an external effect.
            let result = match tx.fetch(request).await?.first(|row| row.get("idle"))? {
                None => "already_settled",
                Some(false) => "requested",
                Some(true) => {
                    let dequeue = sqlx::query("SELECT countersign.dequeue_command($1, $2)")
                        .bind(session.as_str())
                        .bind(target.as_str());
                    tx.execute(dequeue).await?;
                    append_outcome(&mut tx, session, target, UpdateKind::Cancelled, "{}").await?;
                    "cancelled"
                }
            };
            let output = json!({ "result": result }).to_string();
            append_outcome(&mut tx, session, &command.id, UpdateKind::Completed, &output).await?;

            tx.commit().await?;
            self.claimable.notify_one();
            self.followers.wake(session);
            Ok(receipt)
        };
        self.store.run(cancel).await
    }
}

#[async_trait::async_trait]
impl CommandQueue<HandlerTx> for PostgresSessions {
    async fn claim(
        &self,
        routes: &[CommandRoute],
        worker: ClaimToken,
        lease: Duration,
        limit: usize,
    ) -> Result<Vec<ClaimedCommand>, StoreError> {
        self.store.require_service().await?;

        let actors = Vec::from_iter(routes.iter().map(|route| route.actor.as_str()));
        let names = Vec::from_iter(routes.iter().map(|route| route.name.as_str()));
        let profiles = Vec::from_iter(routes.iter().map(|route| route.profile.as_str()));
        let lease = self.lease_length(lease, self.leases_whole_attempts().await?);

        // COMMIT has a message of its own. Otherwise a frozen server would run an abandoned poll
        // later, and lease commands that no worker starts.
        let claim = || {
            sqlx::query("SELECT * FROM countersign.claim_commands($1, $2, $3, $4, $5, $6)")
                .bind(&actors)
                .bind(&names)
                .bind(&profiles)
                .bind(&worker.as_bytes()[..])
                .bind(lease.as_secs_f64())
                .bind(i64::try_from(limit).unwrap_or(i64::MAX))
        };
        Ok(self.functions.run_query(claim).await?.each(|row| claimed(row, worker))?)
    }

    async fn renew(
        &self,
        claim: &ClaimedCommand,
        lease: Duration,
    ) -> Result<CommandLease, StoreError> {
        let only_read = self.leases_whole_attempts().await?;
        let renew = async |tx: Tx| {
            let read = "SELECT cancel_requested FROM countersign.command_pending WHERE command_id = $1 AND owner = $2";
            let renew = "UPDATE countersign.command_pending SET owned_until = clock_timestamp() + $3 * interval '1 second' \
                          WHERE command_id = $1 AND owner = $2 RETURNING cancel_requested";
            let renew = if only_read {
                leased(read, claim)
            } else {
                leased(renew, claim).bind(lease.as_secs_f64())
            };

            let rows = tx.fetch_and_commit(renew).await?;
            Ok(match rows.first(|row| row.get("cancel_requested"))? {
                None => CommandLease::Lost,
                Some(false) => CommandLease::Held,
                Some(true) => CommandLease::CancelRequested,
            })
        };
        self.store.run(renew).await
    }

    async fn release(&self, claim: &ClaimedCommand, retry: CommandRetry) -> Result<(), StoreError> {
        let release = async |tx: Tx| {
            // A command that only remains to be cancelled skips its backoff.
            let release = "UPDATE countersign.command_pending \
                              SET owner = NULL, owned_until = NULL, failures = failures + $3::integer, in_doubt = $4, \
                                  due_at = now() + CASE WHEN cancel_requested AND NOT $4 THEN 0 ELSE $5 END * interval '1 second' \
                            WHERE command_id = $1 AND owner = $2";
            let release = leased(release, claim)
                .bind(retry.failed)
                .bind(retry.in_doubt)
                .bind(retry.delay.as_secs_f64());
            tx.fetch_and_commit(release).await.map(drop)
        };

        self.store.run(release).await?;
        self.claimable.notify_one();
        Ok(())
    }

    async fn begin(&self, limit: Duration) -> Result<HandlerTx, StoreError> {
        // The executor cancels a handler at `limit`. PostgreSQL's timeouts are a second longer, and
        // are the fallback that frees the transaction's locks if this process stops responding.
        let millis = limit.saturating_add(Duration::from_secs(1)).as_millis();
        let millis = i32::try_from(millis).unwrap_or(i32::MAX);
        let settings = LocalSettings::default()
            .with("statement_timeout", millis)
            .with("idle_in_transaction_session_timeout", millis);

        let begun = async {
            let tx = self.handlers.begin(self.store.deadline, &settings).await?;
            // Handlers take sqlx's transaction type, which sqlx creates only by running a statement
            // in place of BEGIN. The transaction is already open, so it gets an empty SELECT.
            Ok(tx.into_transaction("SELECT").await?)
        };
        begun.await.map_err(|fault| self.store_error(fault))
    }

    async fn settle(
        &self,
        tx: Option<HandlerTx>,
        claim: &ClaimedCommand,
        settlement: &CommandSettlement,
    ) -> Result<CommandSettled, StoreError> {
        let rows = match tx {
            Some(tx) => self.commit(tx, settle(claim, settlement)).await?,
            None => self.functions.run_query(|| settle(claim, settlement)).await?,
        };

        let result = settled(rows.row()?)?;
        if result == CommandSettled::Saved {
            self.announce(rows.row()?, claim, settlement).map_err(Fault::from)?;
        }
        Ok(result)
    }
}

/// A statement whose first parameters are the command and its worker.
fn leased<'q>(sql: &'static str, claim: &'q ClaimedCommand) -> Statement<'q> {
    sqlx::query(sql).bind(claim.command.id.as_str()).bind(&claim.worker.as_bytes()[..])
}

fn settle<'q>(claim: &'q ClaimedCommand, settlement: &'q CommandSettlement) -> Statement<'q> {
    let mut kinds = Vec::new();
    let mut names = Vec::new();
    let mut documents = Vec::new();
    for update in &settlement.updates {
        kinds.push(update.kind.as_str());
        names.push(update.name.as_ref().map(|name| name.as_str()));
        documents.push(update.data.as_str());
    }

    // `stored_session` decodes the result, and needs two columns that `finish_command` lacks. The
    // state is left empty, as in `WITHOUT_STATE`, because the row is only used to notify followers.
    let settle = "SELECT *, $3 AS session, '' AS state \
                    FROM countersign.finish_command($3, $1, $2, $4, $5, $6, $7, $8)";
    leased(settle, claim)
        .bind(claim.command.session.as_str())
        .bind(settlement.cancellable)
        .bind(kinds)
        .bind(names)
        .bind(documents)
        .bind(settlement.state.as_deref())
}

fn settled(row: Columns<'_>) -> Result<CommandSettled> {
    match row.get("result")? {
        "SAVED" => Ok(CommandSettled::Saved),
        "CANCEL_REQUESTED" => Ok(CommandSettled::CancelRequested),
        "FULL" => Ok(CommandSettled::Full),
        "LOST" => Ok(CommandSettled::Lost),
        other => Err(Fault::Refused(format!("finish_command returned {other}"))),
    }
}

async fn append_outcome(
    tx: &mut Tx,
    session: &SessionId,
    command: &CommandId,
    kind: UpdateKind,
    data: &str,
) -> Result<i64> {
    let sequence = append(tx, session, command, kind, None, data).await?;
    sequence.ok_or_else(|| Fault::Refused(format!("pending command {command} has an outcome")))
}

fn snapshot(found: &Rows) -> Result<SessionSnapshot> {
    let mut snapshot =
        SessionSnapshot { identity: Some(identity(found)?), ..SessionSnapshot::default() };

    let first = found.row()?;
    if first.get::<Option<&str>>("session")?.is_some() {
        snapshot.session = Some(stored_session(first)?);
    }
    if first.get::<Option<i64>>("sequence")?.is_some() {
        snapshot.updates = found.each(rows::update)?;
    }
    Ok(snapshot)
}

fn stored_session(row: Columns<'_>) -> Decoded<StoredSession> {
    let creator: Option<&str> = row.get("creator")?;
    Ok(StoredSession {
        session: Session {
            id: row.id("session")?,
            actor: row.id("actor")?,
            profile: row.get("profile")?,
            capacity: row.get("capacity")?,
        },
        creator: creator.map(str::parse).transpose()?,
        head: row.get("head")?,
        state: row.get("state")?,
    })
}

fn claimed(row: Columns<'_>, worker: ClaimToken) -> Decoded<ClaimedCommand> {
    Ok(ClaimedCommand {
        worker,
        route: CommandRoute {
            actor: row.id("actor")?,
            profile: row.get("profile")?,
            name: row.id("name")?,
        },
        command: Command {
            id: row.id("command_id")?,
            session: row.id("session")?,
            name: row.id("name")?,
            input: row.get("data")?,
        },
        submitter: row.get("submitter")?,
        state: row.get("state")?,
        attempt: row.get("attempts").map(i32::unsigned_abs)?,
        failures: row.get("failures").map(i32::unsigned_abs)?,
        in_doubt: row.get("in_doubt")?,
        cancel_requested: row.get("cancel_requested")?,
    })
}
