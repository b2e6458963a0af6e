//! Stores the progress of cutovers (changes of publisher), and freezes appends for them. One
//! process, the *runner*, executes a cutover. Its *ticket* holds a run number that each takeover
//! increments, which fences earlier runners.
//!
//! Invariant: the runner lock is an advisory lock of an idle transaction, so it ends with its
//! process and works through a pooler. That transaction has no id and no snapshot, so it delays
//! neither vacuum nor a new replication slot.

mod switch;

use crate::PostgresStore;
use crate::errors::{Fault, Result};
use crate::operator::{audit, gate};
use crate::store::{Tx, late};
use application_core::debezium::cutover::{Cutover, CutoverGate, CutoverStore, RunnerLock, Ticket};
use application_core::operator::ports::{ActionContext, ControlTransaction as _};
use application_core::store::StoreError;
use domain_core::audit::AuditEntry;
use domain_core::authority::Epoch;
use serde_json::json;
use sqlx::{Executor as _, PgConnection};
use std::time::Duration;
use tokio::time::timeout;

/// The short wait covers a runner that was just killed.
/// The keepalives release the lock of an unreachable one.
const TAKE_LOCK: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; \
     SET LOCAL lock_timeout = 2000; SET LOCAL statement_timeout = 0; SET LOCAL idle_in_transaction_session_timeout = 0; \
     SET LOCAL tcp_keepalives_idle = 15; SET LOCAL tcp_keepalives_interval = 5; SET LOCAL tcp_keepalives_count = 3; \
     SELECT pg_advisory_xact_lock('countersign.cutover'::regclass::oid::int, 0)";

/// The runner lock, which the idle transaction on `connection` holds.
struct Lock {
    connection: PgConnection,
    release_timeout: Duration,
}

#[async_trait::async_trait]
impl RunnerLock for Lock {
    async fn release(mut self: Box<Self>) {
        // If this fails, closing the connection releases the lock.
        let _ = timeout(self.release_timeout, self.connection.execute("ROLLBACK")).await;
    }
}

#[async_trait::async_trait]
impl CutoverStore for PostgresStore {
    async fn find(&self, id: Option<i64>) -> Result<Option<Cutover>, StoreError> {
        self.run(async |mut tx| {
            let cutover = read(&mut tx, id).await?;
            tx.commit().await.map(|()| cutover)
        })
        .await
    }

    async fn lock(&self) -> Result<Option<Box<dyn RunnerLock>>, StoreError> {
        let mut connection = self.dedicated_connection().await?;
        let taken = timeout(self.deadline, connection.execute(TAKE_LOCK)).await;
        match taken.unwrap_or_else(|_| Err(late())) {
            Ok(_) => Ok(Some(Box::new(Lock { connection, release_timeout: self.deadline }))),
            Err(error) if Fault::is_timeout(&error) => Ok(None),
            Err(error) => Err(Fault::from(error).into()),
        }
    }

    /// Takes over the unfinished cutover, if there is one, by incrementing its run number.
    async fn claim(&self) -> Result<Option<Cutover>, StoreError> {
        self.run(async |mut tx| {
            let claim = "UPDATE countersign.cutover SET run = run + 1 \
                          WHERE state IN ('PLANNED', 'APPROVED', 'RUNNING', 'ABORTING') \
                          RETURNING id";
            let cutover = match tx.optional(sqlx::query(claim)).await? {
                Some((id,)) => read(&mut tx, Some(id)).await?,
                None => None,
            };
            tx.commit().await.map(|()| cutover)
        })
        .await
    }

    /// Stores a new cutover. If it `supersedes` another, it ends that one and inherits its freeze.
    async fn insert(
        &self,
        cutover: &Cutover,
        supersedes: Option<Ticket>,
        entry: &AuditEntry,
    ) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            if let Some(ticket) = supersedes {
                enter(&mut tx, ticket).await?;
                let end = "UPDATE countersign.cutover SET state = 'SUPERSEDED' WHERE id = $1";
                tx.execute(sqlx::query(end).bind(ticket.id)).await?;
            }

            let insert = "INSERT INTO countersign.cutover (id, kind, parameters, steps, \
                          planned_by, frozen_at) \
                          VALUES ($1, $2, $3::text::jsonb, $4::text::jsonb, $5, \
                                  (SELECT frozen_at FROM countersign.cutover WHERE id = $6))";
            let insert = sqlx::query(insert)
                .bind(cutover.id)
                .bind(&cutover.kind)
                .bind(cutover.parameters.to_string())
                .bind(json!(cutover.steps).to_string())
                .bind(&cutover.planned_by)
                .bind(supersedes.map(|ticket| ticket.id));
            tx.execute(insert).await?;
            audit::write(&mut tx, entry).await?;
            tx.commit().await
        })
        .await
    }

    async fn save(
        &self,
        cutover: &Cutover,
        entry: Option<&AuditEntry>,
    ) -> Result<Cutover, StoreError> {
        self.run(async |mut tx| {
            let save = sqlx::query(include_str!("save.sql"))
                .bind(cutover.id)
                .bind(cutover.run)
                .bind(cutover.state.as_str())
                .bind(json!(cutover).to_string());
            let saved = match tx.execute(save).await? {
                0 => None,
                _ => read(&mut tx, Some(cutover.id)).await?,
            };

            let replaced = format!("another process has taken over cutover {}", cutover.id);
            let saved = saved.ok_or(Fault::Refused(replaced))?;
            if let Some(entry) = entry {
                audit::write(&mut tx, entry).await?;
            }
            tx.commit().await.map(|()| saved)
        })
        .await
    }
}

#[async_trait::async_trait]
impl CutoverGate for PostgresStore {
    async fn current_epoch(&self) -> Result<Epoch, StoreError> {
        self.run(async |mut tx| {
            let epoch = tx.epoch().await?;
            tx.commit().await.map(|()| epoch)
        })
        .await
    }

    async fn freeze(
        &self,
        ticket: Ticket,
        action: &ActionContext,
        wait: Duration,
    ) -> Result<(), StoreError> {
        self.run_for(self.deadline + wait, async |mut tx| {
            enter_gate(&mut tx, ticket, wait).await?;
            if tx.set_frozen(true).await? {
                // This marks the freeze as the cutover's own, as opposed to an operator's.
                let own =
                    "UPDATE countersign.cutover SET frozen_at = clock_timestamp() WHERE id = $1";
                tx.execute(sqlx::query(own).bind(ticket.id)).await?;
                let details = json!({ "frozen": true, "cutover": ticket.id });
                audit::write(&mut tx, &action.entry("freeze", "outbox", &details)).await?;
            }
            tx.commit().await
        })
        .await
    }

    /// Allows appends again, unless the freeze is not this cutover's own.
    async fn unfreeze(&self, ticket: Ticket, action: &ActionContext) -> Result<(), StoreError> {
        self.run_for(self.deadline * 2, async |mut tx| {
            let cutover = read(&mut tx, Some(ticket.id)).await?;
            if cutover.is_some_and(|cutover| cutover.frozen) {
                enter_gate(&mut tx, ticket, self.deadline).await?;
                tx.set_frozen(false).await?;
                let details = json!({ "frozen": false, "cutover": ticket.id });
                audit::write(&mut tx, &action.entry("resume", "outbox", &details)).await?;
            }
            tx.commit().await
        })
        .await
    }
}

/// Lets this transaction change the *gate* (`outbox_gate`): whether appends are frozen, and the
/// epoch, which counts the changes of publisher.
/// Fails if another runner has taken over.
pub(crate) async fn enter(tx: &mut Tx, ticket: Ticket) -> Result<()> {
    let enter = sqlx::query("SELECT countersign.enter_cutover($1, $2)");
    tx.execute(enter.bind(ticket.id).bind(ticket.run)).await?;
    Ok(())
}

/// Passes the point of no return when this transaction commits.
/// The runner cannot record progress until then.
pub(crate) async fn commit(tx: &mut Tx, ticket: Ticket) -> Result<()> {
    let commit = sqlx::query("SELECT countersign.commit_cutover($1, $2)");
    tx.execute(commit.bind(ticket.id).bind(ticket.run)).await?;
    Ok(())
}

/// Waits for open appends, blocks new ones until the transaction ends, and checks the ticket.
async fn enter_gate(tx: &mut Tx, ticket: Ticket, wait: Duration) -> Result<()> {
    if !gate::block_appends(tx, wait).await? {
        let busy = "transactions that appended events are still open";
        return Err(Fault::Unavailable(busy.to_owned()));
    }
    enter(tx, ticket).await
}

/// The cutover with this id, or the latest one.
async fn read(tx: &mut Tx, id: Option<i64>) -> Result<Option<Cutover>> {
    let read = sqlx::query(include_str!("read.sql")).bind(id);
    let Some((json,)) = tx.optional::<(String,)>(read).await? else {
        return Ok(None);
    };
    serde_json::from_str(&json)
        .map_err(|error| Fault::Refused(format!("a stored cutover cannot be read: {error}")))
}
