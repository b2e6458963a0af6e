//! Applies a batch of consumed events, and classifies its failure. Transient database errors are
//! retried. If a handler rolled the transaction back, its event is held instead, because a retry
//! could repeat later writes that committed.

use super::batch::{Batch, BatchError, transaction_limit};
use super::handle::{PooledHandler, PostgresInbox};
use crate::errors::{Fault, describe, describe_answer};
use crate::guard::{self, ABORTED, Ended};
use crate::store::REPEATS;
use application_core::inbox::pending_holds::HOLDING;
use application_core::inbox::ports::{ApplyError, Later, Received};
use application_core::store::StoreError;
use application_core::{Cause, causes};
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::sync::Arc;
use tokio::time::Instant;

/// How often a batch is retried after its handler lost the connection.
/// Beyond that, the handler is the likely cause.
const RECONNECTS: u32 = 2;

/// `no_active_sql_transaction`, as from a savepoint after the transaction has ended.
const NO_TRANSACTION: &str = "25P01";

/// Applies the leading events in one transaction, and returns an answer for each of those. The
/// caller passes the rest again.
pub(super) async fn apply(
    inbox: &PostgresInbox,
    handler: &PooledHandler,
    events: &[Arc<Received>],
) -> Result<Vec<Answer>, ApplyError> {
    let _permit = match &handler.permits {
        Some(permits) => permits.acquire().await.ok(),
        None => None,
    };

    let mut retries_left = REPEATS;
    let mut reconnects_left = RECONNECTS;
    loop {
        // An earlier attempt may have marked events to be held. The batch ends before the first of
        // them, or that event is stored now if it leads the batch.
        let Some(events) = inbox.pending_holds.screen(inbox, events).await? else {
            return Ok(vec![Answer::Stored]);
        };

        let events = sharing_a_transaction(inbox, events);
        let mut batch = Batch::new(inbox, handler, events);
        let started = Instant::now();

        let cause = match batch.apply().await {
            Ok(answers) => {
                if batch.committed_early {
                    note_commit(inbox, &events[0]);
                }
                return Ok(answers);
            }
            Err(BatchError::Fault(fault @ (Fault::Again(_) | Fault::Pooled(_))))
                if retries_left > 0 =>
            {
                if matches!(fault, Fault::Pooled(_)) {
                    handler.pool.hosts().statements.stop_reusing();
                }
                retries_left -= 1;
                continue;
            }
            Err(BatchError::Fault(fault)) => return Err(ApplyError::Store(fault.into())),
            Err(BatchError::Full) => return Err(ApplyError::Full),
            Err(BatchError::Event(failure)) => return Err(ApplyError::Failed(failure)),
            Err(BatchError::Handler(cause)) => cause,
        };

        // The handler failed. If it had committed first, its inbox row has committed too. Only an
        // event that is alone in its batch may commit, and `unchecked` has it once its handler has
        // started.
        if let Some(transaction) = batch.guard.owned_transaction(&inbox.store)
            && !batch.unchecked.is_empty()
            && transaction.was_committed().await?
        {
            note_commit(inbox, &events[0]);
            tracing::warn!(
                subscription = %inbox.consumer,
                event_id = events[0].event_id.as_str(),
                reason = describe_failure(&cause),
                "the handler failed after it had committed; the event counts as applied"
            );
            return Ok(vec![Answer::Applied]);
        }

        // If the handler ended the transaction instead, hold the events that may have had effects.
        let code = guard::database_error(&*cause).and_then(|error| error.code());
        let in_autocommit = (code.as_deref() == Some(NO_TRANSACTION)).then_some(Ended::Autocommit);
        // A replacement transaction is rolled back, so its events can be retried singly to find the
        // handler at fault.
        if let Some(ended) = cause.downcast_ref().copied().or(in_autocommit)
            && (ended != Ended::Replaced || events.len() == 1)
            && hold_unchecked(inbox, ended, &batch.unchecked)
        {
            continue;
        }

        // The handler may have asked for a later retry.
        if let Some(later) = Later::find(&*cause) {
            return Err(ApplyError::Later(later));
        }

        match code.as_deref() {
            // A serialization failure or a deadlock.
            Some("40001" | "40P01") if retries_left > 0 => retries_left -= 1,
            // A prepared statement is missing, or its name is taken.
            Some("26000" | "42P05") if batch.reused_statements => {
                handler.pool.hosts().statements.stop_reusing();
            }
            // After the limit, the server itself disconnects a handler that is too slow.
            code if reconnects_left > 0
                && started.elapsed() < transaction_limit(inbox)
                && is_disconnect(&cause, code) =>
            {
                reconnects_left -= 1;
            }
            _ => return Err(classify_handler_failure(inbox, describe_failure(&cause)).await),
        }
    }
}

/// The leading events that one transaction may apply. An event whose handler is known to commit
/// gets a transaction of its own.
fn sharing_a_transaction<'e>(
    inbox: &PostgresInbox,
    events: &'e [Arc<Received>],
) -> &'e [Arc<Received>] {
    let committing = inbox.committing();
    let commits = |event: &Arc<Received>| committing.contains(&event.contract_id);
    let first = events.iter().position(commits);
    first.map_or(events, |first| &events[..first.max(1)])
}

/// Remembers that the handler of the event's contract commits, and warns the first time.
fn note_commit(inbox: &PostgresInbox, event: &Received) {
    if inbox.committing().insert(event.contract_id.clone()) {
        tracing::warn!(
            subscription = %inbox.consumer,
            contract = event.contract_id.as_str(),
            "a handler commits its own transaction, so its later writes are lost if it fails, and its events are not \
             batched; leave the commit to the consumer"
        );
    }
}

/// Marks the events whose writes may have committed without their inbox rows.
/// Returns whether there are any. `unchecked` are the events whose handlers have started since the
/// transaction was last known to be open.
fn hold_unchecked(inbox: &PostgresInbox, ended: Ended, unchecked: &[&Received]) -> bool {
    let (events, reason) = match (ended, unchecked) {
        (_, []) => return false,
        // The handler at fault is known: it is the latest one, or the only candidate.
        (Ended::ByHandler, [.., last]) | (_, [last]) => {
            (std::slice::from_ref(last), Ended::ByHandler.to_string())
        }
        (_, events) => (events, ended.to_string()),
    };

    for event in events {
        tracing::error!(
            subscription = %inbox.consumer,
            event_id = event.event_id.as_str(),
            reason,
            "{HOLDING}"
        );
        inbox.pending_holds.add(event, &reason);
    }
    true
}

/// Counts a handler's failure against the event, unless the database is unavailable or appends are
/// frozen. An operator's freeze makes every append to the outbox fail, including a handler's.
async fn classify_handler_failure(inbox: &PostgresInbox, reason: String) -> ApplyError {
    let gate = "SELECT admission = 'FROZEN' FROM countersign.outbox_gate";
    let gate = inbox.store.run_query(|| sqlx::query(gate)).await;
    match gate.and_then(|gate| Ok(gate.optional_scalar()?.unwrap_or(false))) {
        Err(error) => ApplyError::Store(error),
        Ok(true) => StoreError::Unavailable("appends are frozen".into()).into(),
        Ok(false) => ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, reason)),
    }
}

/// Describes a handler's error without the values that the server or the driver may quote.
fn describe_failure(cause: &Cause) -> String {
    if let Some(answer) = guard::database_error(&**cause).and_then(|error| error.try_downcast_ref())
    {
        let reason = describe_answer(answer);
        return match answer.code() {
            ABORTED => format!(
                "the handler ignored a failed statement; return its error, or use a savepoint ({reason})"
            ),
            _ => reason,
        };
    }

    match driver_error(cause) {
        Some(sqlx::Error::Encode(_)) => {
            "the handler bound a value that cannot be encoded".to_owned()
        }
        Some(sqlx::Error::Decode(_)) => {
            "the handler read a value that cannot be decoded".to_owned()
        }
        Some(error @ (sqlx::Error::ColumnDecode { .. } | sqlx::Error::Io(_))) => describe(error),
        Some(error) => error.to_string(),
        None => cause.to_string(),
    }
}

fn driver_error(cause: &Cause) -> Option<&sqlx::Error> {
    causes(&**cause).find_map(|cause| cause.downcast_ref())
}

/// Whether the connection was lost. SQLSTATE class 08 is a connection failure, and the 57P codes
/// report a shutdown or a terminated session.
fn is_disconnect(cause: &Cause, code: Option<&str>) -> bool {
    matches!(driver_error(cause), Some(sqlx::Error::Io(_)))
        || code.is_some_and(|code| code.starts_with("08") || code.starts_with("57P"))
}
