//! Applies a batch of events in one transaction.

use super::forgotten;
use super::handle::PostgresInbox;
use crate::errors::{Fault, describe};
use crate::store;
use crate::store::{REPEATS, late};
use application_core::Cause;
use application_core::inbox::ports::call_handler;
use application_core::inbox::ports::{ApplyError, Later, Received};
use application_core::store::StoreError;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use sqlx::postgres::PgRow;
use sqlx::{Postgres, Row as _, Transaction};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often a batch is retried after its handler lost the connection. Beyond that, the handler is the likely cause.
const RECONNECTS: u32 = 2;

/// `in_failed_sql_transaction`. Seeing it means that a handler ignored a failed statement.
const ABORTED: &str = "25P02";

type Tx = Transaction<'static, Postgres>;

/// Why applying a batch failed.
enum BatchError {
    /// The database returned an error or is unavailable.
    Fault(Fault),
    /// A blocked record could not be stored, because the storage limit is reached.
    Full,
    /// An event cannot be applied.
    Event(Trouble),
    /// The handler failed, possibly because of the database.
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

pub(super) async fn apply(
    inbox: &PostgresInbox,
    events: &[Arc<Received>],
) -> Result<Vec<Answer>, ApplyError> {
    // Neither of the server's limits may end a handler before its own timeout does.
    let limit = inbox.handler_timeout + inbox.store.deadline;
    let settings = format!(
        "SET LOCAL statement_timeout = {}; SET LOCAL idle_in_transaction_session_timeout = {}",
        inbox.handler_timeout.as_millis(),
        limit.as_millis()
    );
    let (mut left, mut reconnects) = (REPEATS, RECONNECTS);
    loop {
        let begun = inbox.pool.begin(limit, &settings).await;
        let reused_statements = begun.as_ref().is_ok_and(store::Tx::reuses_statements);
        let started = Instant::now();
        let result = match begun {
            Ok(tx) => try_once(tx, inbox, events, limit).await,
            Err(fault) => Err(BatchError::Fault(fault)),
        };
        let batch_error = match result {
            Ok(answers) => return Ok(answers),
            Err(batch_error) => batch_error,
        };
        return Err(match batch_error {
            BatchError::Fault(fault @ (Fault::Again(_) | Fault::Pooled(_))) if left > 0 => {
                if matches!(fault, Fault::Pooled(_)) {
                    inbox.pool.hosts().statements.stop_reusing();
                }
                left -= 1;
                continue;
            }
            BatchError::Fault(fault) => ApplyError::Store(fault.into()),
            BatchError::Full => ApplyError::Full,
            BatchError::Event(trouble) => ApplyError::Failed(trouble),
            BatchError::Handler(cause) if cause.is::<Later>() => {
                ApplyError::Later(Later(cause.to_string()))
            }
            BatchError::Handler(cause) => {
                let driver = driver_error(&*cause);
                if left > 0 && driver.is_some_and(Fault::is_again) {
                    left -= 1;
                    continue;
                }
                if reused_statements && driver.is_some_and(is_statement_mix_up) {
                    inbox.pool.hosts().statements.stop_reusing();
                    continue;
                }
                // After the limit, the server itself disconnects a handler that is too slow.
                if reconnects > 0 && started.elapsed() < limit && driver.is_some_and(is_disconnect)
                {
                    reconnects -= 1;
                    continue;
                }
                let reason = driver.map_or_else(|| cause.to_string(), describe);
                classify_handler_failure(inbox, reason).await
            }
        });
    }
}

/// Counts a handler's failure against the event, unless the database is unavailable or appends are frozen.
async fn classify_handler_failure(inbox: &PostgresInbox, reason: String) -> ApplyError {
    let frozen = inbox.store.run(async |mut tx| {
        let gate = "SELECT admission = 'FROZEN' FROM countersign.outbox_gate";
        let gate = tx.all(sqlx::query(gate)).await?;
        tx.commit().await?;
        Ok(gate.first().map_or(Ok(false), |row| row.try_get(0))?)
    });
    match frozen.await {
        Err(error) => ApplyError::Store(error),
        Ok(true) => StoreError::Unavailable("appends are frozen".into()).into(),
        Ok(false) => ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, reason)),
    }
}

fn driver_error<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e sqlx::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        next = error.source();
    }
    None
}

/// A prepared statement is missing, or its name is taken.
fn is_statement_mix_up(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(|error| error.code());
    matches!(code.as_deref(), Some("26000" | "42P05"))
}

fn is_disconnect(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(|error| error.code());
    matches!(error, sqlx::Error::Io(_))
        || code.is_some_and(|code| code.starts_with("08") || code.starts_with("57P"))
}

/// A timeout counts against the handler only between the inserts and the commit.
async fn try_once(
    mut tx: store::Tx,
    inbox: &PostgresInbox,
    events: &[Arc<Received>],
    limit: Duration,
) -> Result<Vec<Answer>, BatchError> {
    let new = insert_new(&mut tx, inbox, events).await?;
    let handled = handle_all(tx.into_transaction().await?, inbox, events, new);
    let handled = timeout(batch_time(inbox) + limit, handled).await;
    let (tx, answers) = handled.map_err(|_| timed_out(inbox))??;
    let committed = timeout(limit, tx.commit())
        .await
        .unwrap_or_else(|_| Err(late()));
    match committed.map_err(Fault::of_commit) {
        Ok(()) => Ok(answers),
        // A deferred constraint fails at commit, but the handler's writes caused it.
        Err(Fault::Refused(what)) => Err(BatchError::Handler(what.into())),
        Err(fault) => Err(BatchError::Fault(fault)),
    }
}

/// How long a batch keeps starting handlers.
fn batch_time(inbox: &PostgresInbox) -> Duration {
    inbox.handler_timeout / 4
}

fn timed_out(inbox: &PostgresInbox) -> BatchError {
    BatchError::Handler(format!("the handler timed out after {:?}", inbox.handler_timeout).into())
}

async fn handle_all<'e>(
    mut tx: Tx,
    inbox: &PostgresInbox,
    events: &'e [Arc<Received>],
    mut new: HashSet<(&'e str, &'e str)>,
) -> Result<(Tx, Vec<Answer>), BatchError> {
    let (mut answers, begun) = (Vec::with_capacity(events.len()), Instant::now());
    for event in events {
        // With slow handlers a batch ends early, which bounds its transaction.
        if !answers.is_empty() && begun.elapsed() > batch_time(inbox) {
            delete_unapplied(&mut tx, inbox, &new).await?;
            break;
        }
        let answer = if new.remove(&(event.tenant_scope(), event.event_id.as_str())) {
            tx = handle(tx, inbox, event).await?;
            Answer::Applied
        } else {
            let answer;
            (tx, answer) = settle(tx, inbox, event).await?;
            answer
        };
        answers.push(answer);
    }
    // This query has two purposes. It fails if the handler ignored a failed statement, where COMMIT would silently roll
    // back. It also reads the retention cutoff after the inserts, because an event may have looked new only because a
    // concurrent cleanup deleted its inbox row.
    let forgotten = "SELECT (extract(epoch FROM before) * 1000)::bigint FROM countersign.inbox_forgotten \
                      WHERE consumer_id = $1 AND effect_generation = $2";
    let forgotten_before: Option<i64> = sqlx::query_scalar(forgotten)
        .bind(inbox.consumer.id.as_str())
        .bind(inbox.consumer.effect_generation)
        .fetch_optional(&mut *tx)
        .await
        .map_err(|error| BatchError::Handler(error.into()))?;
    for (event, answer) in events.iter().zip(&answers) {
        if *answer == Answer::Applied && forgotten::is_old(event, forgotten_before) {
            match forgotten::never_read(&inbox.consumer, event) {
                Some(proof) => proof.fetch_optional(&mut *tx).await?,
                None => None,
            }
            .ok_or_else(|| BatchError::Event(forgotten::trouble()))?;
        }
    }
    Ok((tx, answers))
}

/// Inserts inbox rows for the events that are new and not blocked by a held record. Returns their tenants and ids.
async fn insert_new<'e>(
    tx: &mut store::Tx,
    inbox: &PostgresInbox,
    events: &'e [Arc<Received>],
) -> Result<HashSet<(&'e str, &'e str)>, BatchError> {
    let Some(first) = events.first() else {
        return Ok(HashSet::new());
    };
    let column = |of: fn(&Received) -> &str| events.iter().map(|event| of(event)).collect();
    let (tenants, ids): (Vec<&str>, Vec<&str>) = (
        column(|event| event.tenant_scope()),
        column(|event| event.event_id.as_str()),
    );
    let hashes: Vec<&[u8]> = events
        .iter()
        .map(|event| &event.envelope_sha256[..])
        .collect();
    let scopes: Vec<_> = events.iter().map(|event| event.record.scope()).collect();
    let insert = sqlx::query(include_str!("sql/take_in.sql"))
        .bind(inbox.consumer.id.as_str())
        .bind(inbox.consumer.effect_generation)
        .bind(&*first.record.topic)
        .bind(&tenants)
        .bind(&ids)
        .bind(hashes)
        .bind(scopes)
        .bind(inbox.epoch());
    let rows = tx.all(insert).await?;
    let mut new = HashSet::with_capacity(rows.len());
    if rows.len() == events.len() {
        new.extend(tenants.into_iter().zip(ids));
        return Ok(new);
    }
    let taken = |row: &PgRow| Ok((row.try_get(0)?, row.try_get(1)?));
    let taken: HashSet<(String, String)> =
        rows.iter().map(taken).collect::<Result<_, sqlx::Error>>()?;
    let is_new =
        |(tenant, id): &(&str, &str)| taken.contains(&((*tenant).to_owned(), (*id).to_owned()));
    new.extend(tenants.into_iter().zip(ids).filter(is_new));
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

async fn handle(tx: Tx, inbox: &PostgresInbox, event: &Arc<Received>) -> Result<Tx, BatchError> {
    timeout(
        inbox.handler_timeout,
        call_handler(&inbox.handler, tx, event),
    )
    .await
    .map_err(|_| timed_out(inbox))?
    .map_err(BatchError::Handler)
}

/// Handles an event that [`insert_new`] skipped: a duplicate, a blocked record or a released one.
async fn settle(
    mut tx: Tx,
    inbox: &PostgresInbox,
    event: &Arc<Received>,
) -> Result<(Tx, Answer), BatchError> {
    let record = &event.record;
    let status = sqlx::query(include_str!("sql/standing.sql"))
        .bind(inbox.consumer.id.as_str())
        .bind(inbox.consumer.effect_generation)
        .bind(&*record.topic)
        .bind(record.scope())
        .bind(event.tenant_scope())
        .bind(event.event_id.as_str())
        .fetch_one(&mut *tx)
        .await?;
    let first: Option<i32> = status.try_get("partition")?;
    let released = match first {
        None => false,
        Some(partition) => {
            let place = (partition, status.try_get("record_offset")?);
            let released = place == (record.partition, record.offset)
                && status.try_get::<&[u8], _>("envelope_sha256")? == event.envelope_sha256
                && !status.try_get::<bool, _>("troubled")?;
            if !released {
                let stored = super::holds::store(inbox, record, None)
                    .execute(&mut *tx)
                    .await?;
                return match stored.rows_affected() {
                    0 => Err(BatchError::Full),
                    _ => Ok((tx, Answer::Stored)),
                };
            }
            released
        }
    };
    let answer = match status.try_get::<Option<&[u8]>, _>("applied")? {
        Some(applied) if applied == event.envelope_sha256 => Answer::Duplicate,
        Some(_) => return Err(BatchError::Event(event.collision())),
        None => {
            let take = "INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, \
                        envelope_sha256) VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING";
            let taken = sqlx::query(take)
                .bind(inbox.consumer.id.as_str())
                .bind(inbox.consumer.effect_generation)
                .bind(event.tenant_scope())
                .bind(event.event_id.as_str())
                .bind(&event.envelope_sha256[..])
                .execute(&mut *tx)
                .await?;
            if taken.rows_affected() == 0 {
                // A concurrent transaction inserted the row. The retry will compare its hash.
                return Err(BatchError::Fault(Fault::Again(
                    "another transaction is applying the same event".to_owned(),
                )));
            }
            tx = handle(tx, inbox, event).await?;
            Answer::Applied
        }
    };
    if released {
        let done = "DELETE FROM countersign.inbox_hold WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 \
                    AND partition = $4 AND record_offset = $5 AND envelope_sha256 = $6";
        sqlx::query(done)
            .bind(inbox.consumer.id.as_str())
            .bind(inbox.consumer.effect_generation)
            .bind(&*record.topic)
            .bind(record.partition)
            .bind(record.offset)
            .bind(&event.envelope_sha256[..])
            .execute(&mut *tx)
            .await?;
    }
    Ok((tx, answer))
}
