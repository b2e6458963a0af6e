//! One attempt to apply a batch of events in one transaction.
//!
//! It first inserts an inbox row for each new event, and then runs the application's handlers. A
//! record that has failed is held in `inbox_hold`, with the later records of its ordering key
//! (`scope`).
//!
//! Invariant: a handler can commit only when its event is alone in the transaction, so that no
//! other event's inbox row commits without its effects.

use super::handle::{PooledHandler, PostgresInbox};
use super::{erased, forgotten};
use crate::columns::{from_row, scalar};
use crate::connection::LocalSettings;
use crate::errors::Fault;
use crate::guard::{self, ABORTED, Ended, Guard};
use crate::store::{self, late};
use application_core::Cause;
use application_core::inbox::ports::{Received, call_handler};
use domain_core::inbox::{Answer, Trouble};
use sqlx::{FromRow as _, Postgres, Transaction};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

type Tx = Transaction<'static, Postgres>;

/// Why applying a batch failed.
pub(super) enum BatchError {
    /// The database returned an error or is unavailable.
    Fault(Fault),
    /// A blocked record could not be stored, because the storage limit is reached.
    Full,
    /// An event cannot be applied.
    Event(Trouble),
    /// The handler failed, possibly because of the database, or it [`Ended`] the transaction.
    Handler(Cause),
}

impl From<sqlx::Error> for BatchError {
    fn from(error: sqlx::Error) -> Self {
        let code = error.as_database_error().and_then(|error| error.code());
        if code.as_deref() == Some(ABORTED) {
            return Self::Handler(error.into());
        }
        Self::Fault(Fault::from(error))
    }
}

/// A row of `event_status.sql`: the first stored record of an event's ordering key, if any, and the
/// event's inbox row.
struct EventStatus<'r> {
    partition: Option<i32>,
    record_offset: Option<i64>,
    envelope_sha256: Option<&'r [u8]>,
    /// Whether the stored record is held.
    troubled: Option<bool>,
    /// `None` without an inbox row, and false if that row is for other content.
    is_duplicate: Option<bool>,
}
from_row!(EventStatus<'r>: partition, record_offset, envelope_sha256, troubled, is_duplicate);

/// One attempt, with the state that is needed to classify its failure.
pub(super) struct Batch<'e> {
    inbox: &'e PostgresInbox,
    handler: &'e PooledHandler,
    events: &'e [Arc<Received>],
    /// Detects a handler that has committed or rolled back the batch's transaction.
    pub(super) guard: Guard,
    pub(super) reused_statements: bool,
    /// The events whose handlers have started since the guard was last checked.
    pub(super) unchecked: Vec<&'e Received>,
    /// Whether the handler committed, and then succeeded.
    pub(super) committed_early: bool,
}

impl<'e> Batch<'e> {
    pub(super) fn new(
        inbox: &'e PostgresInbox,
        handler: &'e PooledHandler,
        events: &'e [Arc<Received>],
    ) -> Self {
        Self {
            inbox,
            handler,
            events,
            guard: Guard { committable: None },
            reused_statements: false,
            unchecked: Vec::new(),
            committed_early: false,
        }
    }

    /// Inserts the inbox rows, runs the handlers and commits.
    /// Only a timeout in the second step is a handler failure.
    pub(super) async fn apply(&mut self) -> Result<Vec<Answer>, BatchError> {
        let inbox = self.inbox;
        let limit = transaction_limit(self.inbox);
        let mut tx = self.begin().await.map_err(BatchError::Fault)?;
        let new = insert_new(&mut tx, inbox, self.events).await?;

        // Unless the handler may commit, a cursor guards the transaction. "SELECT" does nothing.
        let arm = if self.guard.committable.is_some() { "SELECT" } else { guard::DECLARE };
        let handled = self.handle_all(tx.into_transaction(arm).await?, new);
        let handled = timeout(inbox.batch_time() + limit, handled).await;
        let (tx, answers) = handled.map_err(|_| timed_out(inbox))??;

        match timeout(limit, tx.commit()).await.unwrap_or_else(|_| Err(late())) {
            Ok(()) => Ok(answers),
            Err(error) if is_deferred_failure(&error) => Err(BatchError::Handler(error.into())),
            Err(error) => Err(BatchError::Fault(Fault::of_commit(error))),
        }
    }

    async fn begin(&mut self) -> Result<store::Tx, Fault> {
        // Neither of the server's limits may end a handler before its own timeout does.
        let inbox = self.inbox;
        let limit = transaction_limit(self.inbox);
        let settings = LocalSettings::default()
            .with("statement_timeout", inbox.handler_timeout.as_millis())
            .with("idle_in_transaction_session_timeout", limit.as_millis());

        let first = match self.events {
            [event] if (inbox.may_commit)(event) => guard::TRANSACTION_ID,
            _ => "",
        };
        let (tx, rows) = self.handler.pool.begin_with(limit, &settings, first).await?;
        self.guard.committable = rows.first().map(scalar).transpose()?;
        self.reused_statements = tx.reuses_statements();
        Ok(tx)
    }

    /// Handles the events in order, and releases the guard. `new` has the tenants and ids of the
    /// events that were given an inbox row.
    async fn handle_all(
        &mut self,
        mut tx: Tx,
        mut new: HashSet<(&'e str, &'e str)>,
    ) -> Result<(Tx, Vec<Answer>), BatchError> {
        let inbox = self.inbox;
        let events = self.events;

        let mut answers = Vec::with_capacity(events.len());
        let begun = Instant::now();
        let mut checked_contracts = HashSet::new();
        for event in events {
            // With slow handlers a batch ends early, which bounds its transaction.
            if !answers.is_empty() && begun.elapsed() > inbox.batch_time() {
                self.check_guard(&mut tx).await?;
                delete_unapplied(&mut tx, inbox, &new).await?;
                break;
            }

            let answer = if new.remove(&(event.tenant_scope(), event.event_id.as_str())) {
                tx = self.handle(tx, event).await?;
                Answer::Applied
            } else {
                self.check_guard(&mut tx).await?;
                let answer;
                (tx, answer) = self.handle_known(tx, event).await?;
                answer
            };
            answers.push(answer);

            // A check costs a round trip.
            // One per contract finds a handler that always ends its transaction.
            if answers.len() < events.len()
                && answer == Answer::Applied
                && checked_contracts.insert(&event.contract_id)
            {
                self.check_guard(&mut tx).await?;
            }
        }

        self.finish(&mut tx, &answers).await?;
        Ok((tx, answers))
    }

    /// Releases the guard. It then rejects an applied event that is so old that retention may have
    /// deleted its earlier inbox row, unless its offset proves that it was never read.
    async fn finish(&mut self, tx: &mut Tx, answers: &[Answer]) -> Result<(), BatchError> {
        let inbox = self.inbox;

        // The retention cutoff is read after the inserts, because an event may have looked new only
        // because a concurrent cleanup deleted its inbox row. The statement shares a message with
        // the guard's, so it cannot have parameters.
        let cutoff = format!(
            "SELECT (extract(epoch FROM before) * 1000)::bigint FROM countersign.inbox_forgotten \
              WHERE consumer_id = convert_from(decode('{}', 'hex'), 'UTF8') AND effect_generation = {}",
            hex::encode(inbox.consumer.id.as_str()),
            inbox.consumer.effect_generation
        );
        let released = self.guard.release_before(tx, &cutoff).await.map_err(BatchError::Handler)?;
        self.committed_early = released.committed;

        let forgotten_before = released.rows.first().map_or(Ok(None), scalar)?;
        for (event, answer) in self.events.iter().zip(answers) {
            if *answer == Answer::Applied && forgotten::is_old(event, forgotten_before) {
                let was_never_read = match forgotten::never_read(&inbox.consumer, event) {
                    Some(proof) => proof.fetch_optional(&mut **tx).await?.is_some(),
                    None => false,
                };
                if !was_never_read {
                    return Err(BatchError::Event(forgotten::failure()));
                }
            }
        }
        Ok(())
    }

    /// Confirms that the original transaction is open.
    /// Our own writes need that, or they could commit by themselves.
    async fn check_guard(&mut self, tx: &mut Tx) -> Result<(), BatchError> {
        if !self.unchecked.is_empty() {
            let checked = self.guard.release_before(tx, guard::DECLARE).await;
            checked.map_err(BatchError::Handler)?;
            self.unchecked.clear();
        }
        Ok(())
    }

    async fn handle(&mut self, tx: Tx, event: &'e Arc<Received>) -> Result<Tx, BatchError> {
        self.unchecked.push(event);
        let inbox = self.inbox;
        let handled = timeout(inbox.handler_timeout, call_handler(&self.handler.call, tx, event));
        let tx = handled.await.map_err(|_| timed_out(inbox))?.map_err(BatchError::Handler)?;
        guard::require_open(&tx).map_err(|ended: Ended| BatchError::Handler(ended.into()))?;
        Ok(tx)
    }

    /// Handles an event without a new inbox row: a duplicate, one behind a held record, or a stored
    /// one being retried.
    async fn handle_known(
        &mut self,
        mut tx: Tx,
        event: &'e Arc<Received>,
    ) -> Result<(Tx, Answer), BatchError> {
        let inbox = self.inbox;
        let record = &event.record;
        let status = sqlx::query(include_str!("sql/event_status.sql"))
            .bind(inbox.consumer.id.as_str())
            .bind(inbox.consumer.effect_generation)
            .bind(&*record.topic)
            .bind(record.scope())
            .bind(event.tenant_scope())
            .bind(event.event_id.as_str())
            .bind(&event.envelope_sha256[..])
            .bind(record.twin_hash())
            .fetch_one(&mut *tx)
            .await?;
        let status = EventStatus::from_row(&status)?;

        // If its key has stored records, the event proceeds only if it is the first of them and is
        // not held. Otherwise it is stored behind them.
        let released = match status.partition {
            None => false,
            Some(partition) => {
                let released = partition == record.partition
                    && status.record_offset == Some(record.offset)
                    && status.envelope_sha256 == Some(&event.envelope_sha256[..])
                    && status.troubled == Some(false);

                if !released {
                    let stored =
                        super::holds::store(inbox.owner(), record, None).execute(&mut *tx).await?;
                    return match stored.rows_affected() {
                        0 => Err(BatchError::Full),
                        _ => Ok((tx, Answer::Stored)),
                    };
                }
                released
            }
        };

        // This precedes the handler, after which the transaction may have ended.
        if released {
            let delete = "DELETE FROM countersign.inbox_hold WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 \
                        AND partition = $4 AND record_offset = $5 AND envelope_sha256 = $6";
            sqlx::query(delete)
                .bind(inbox.consumer.id.as_str())
                .bind(inbox.consumer.effect_generation)
                .bind(&*record.topic)
                .bind(record.partition)
                .bind(record.offset)
                .bind(&event.envelope_sha256[..])
                .execute(&mut *tx)
                .await?;
        }

        let answer = match status.is_duplicate {
            Some(true) => Answer::Duplicate,
            Some(false) => return Err(BatchError::Event(event.collision())),
            None => {
                let insert = "INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, \
                            envelope_sha256, twin_hash) VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT DO NOTHING";
                let inserted = sqlx::query(insert)
                    .bind(inbox.consumer.id.as_str())
                    .bind(inbox.consumer.effect_generation)
                    .bind(event.tenant_scope())
                    .bind(event.event_id.as_str())
                    .bind(&event.envelope_sha256[..])
                    .bind(record.twin_hash())
                    .execute(&mut *tx)
                    .await?;
                if inserted.rows_affected() == 0 {
                    // A concurrent transaction inserted the row. The retry will compare its hash.
                    return Err(BatchError::Fault(Fault::Again(
                        "another transaction is applying the same event".to_owned(),
                    )));
                }

                tx = self.handle(tx, event).await?;
                Answer::Applied
            }
        };
        Ok((tx, answer))
    }
}

/// The longest that a statement or a pause in a handler's transaction may take.
pub(super) fn transaction_limit(inbox: &PostgresInbox) -> Duration {
    inbox.handler_timeout + inbox.store.deadline
}

fn timed_out(inbox: &PostgresInbox) -> BatchError {
    BatchError::Handler(format!("the handler timed out after {:?}", inbox.handler_timeout).into())
}

/// Whether a deferred constraint or trigger has failed the commit.
/// The handler's writes caused that.
fn is_deferred_failure(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(|error| error.code());
    // Invalid data, a violated constraint, a missing object, or an exception that a function
    // raised.
    code.is_some_and(|code| matches!(&code[..2], "22" | "23" | "3F" | "42" | "CS" | "P0"))
}

/// Inserts inbox rows for the events that are new and not blocked by a held record.
/// Returns their tenants and ids. An erased event gets its row but is left out, like a duplicate.
async fn insert_new<'e>(
    tx: &mut store::Tx,
    inbox: &PostgresInbox,
    events: &'e [Arc<Received>],
) -> Result<HashSet<(&'e str, &'e str)>, BatchError> {
    let Some(first) = events.first() else {
        return Ok(HashSet::new());
    };

    let column = |of: fn(&Received) -> &str| events.iter().map(|event| of(event)).collect();
    let tenants: Vec<&str> = column(|event| event.tenant_scope());
    let ids: Vec<&str> = column(|event| event.event_id.as_str());
    let hashes: Vec<&[u8]> = events.iter().map(|event| &event.envelope_sha256[..]).collect();
    let ordering_keys: Vec<_> = events.iter().map(|event| event.record.scope()).collect();

    let insert = sqlx::query(include_str!("sql/take_in.sql"))
        .bind(inbox.consumer.id.as_str())
        .bind(inbox.consumer.effect_generation)
        .bind(&*first.record.topic)
        .bind(&tenants)
        .bind(&ids)
        .bind(hashes)
        .bind(ordering_keys)
        .bind(inbox.epoch())
        .bind(Vec::from_iter(events.iter().map(|event| event.record.twin_hash())))
        .bind(Vec::from_iter(events.iter().map(|event| event.record.partition)))
        .bind(Vec::from_iter(events.iter().map(|event| event.record.offset)));
    let rows = tx.fetch(insert).await?.0;

    let mut inserted = HashMap::with_capacity(rows.len());
    for row in &rows {
        let (tenant, id, may_be_erased) = <(&str, &str, bool)>::from_row(row)?;
        inserted.insert((tenant, id), may_be_erased);
    }

    let key = |event: &'e Received| (event.tenant_scope(), event.event_id.as_str());
    let events = || events.iter().map(|event| &**event);
    let mut new = HashSet::from_iter(events().map(key).filter(|key| inserted.contains_key(key)));

    // The statement's check for erasure is only a filter, so its suspects need confirming.
    let suspects = events().filter(|event| inserted.get(&key(event)) == Some(&true)).collect();
    for event in erased::among(tx, &inbox.consumer, suspects).await.map_err(BatchError::Fault)? {
        new.remove(&key(event));
    }
    Ok(new)
}

/// Deletes the inbox rows of events that the batch did not apply.
async fn delete_unapplied(
    tx: &mut Tx,
    inbox: &PostgresInbox,
    events: &HashSet<(&str, &str)>,
) -> Result<(), BatchError> {
    let (tenants, ids): (Vec<&str>, Vec<&str>) = events.iter().copied().unzip();
    let delete_unapplied = "DELETE FROM countersign.inbox_consumption WHERE consumer_id = $1 AND effect_generation = $2 \
                    AND (tenant_scope, event_id) IN (SELECT * FROM unnest($3::text[], $4::text[]))";
    sqlx::query(delete_unapplied)
        .bind(inbox.consumer.id.as_str())
        .bind(inbox.consumer.effect_generation)
        .bind(tenants)
        .bind(ids)
        .execute(&mut **tx)
        .await?;
    Ok(())
}
