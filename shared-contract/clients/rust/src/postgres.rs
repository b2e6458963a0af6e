//! Appends on PostgreSQL, by calling the SQL function `countersign.append`.

use crate::statement::{REFUSE, arguments, epoch_micros, trace_header};
use crate::{Append, Error, Writer};
use shared_contract::findings::Findings;
use sqlx::error::DatabaseError;
use sqlx::pool::PoolConnection;
use sqlx::postgres::{PgConnection, PgDatabaseError, Postgres};
use sqlx::{Connection as _, Executor as _, Row as _};

/// The SQLSTATE with which the outbox rejects an invalid event.
const EVENT_REJECTED: &str = "CS001";
/// The SQLSTATE of an append while an operator has frozen appends.
const APPENDS_FROZEN: &str = "CS002";
const UNIQUE_VIOLATION: &str = "23505";

/// [`store`] binds the parameters. `$8` is a time in microseconds since the Unix epoch.
const APPEND: &str = "SELECT countersign.append($1, $2, $3, $4, $5, $6, $7, \
     timestamptz 'epoch' + $8::bigint * interval '1 microsecond', $9, $10, $11, $12, $13, $14)";

/// `$1` is a JSON array of events, and `$2` has their times in the same order, in microseconds
/// since the Unix epoch. The statement adds each time to its event as `occurred_at`.
const APPEND_MANY: &str = "SELECT countersign.append_many(coalesce(json_agg(event || jsonb_build_object( \
         'occurred_at', timestamptz 'epoch' + ($2::bigint[])[place] * interval '1 microsecond') ORDER BY place), '[]')) \
     FROM jsonb_array_elements($1::text::jsonb) WITH ORDINALITY AS batch (event, place)";

/// A transaction, a pooled connection or a plain connection.
pub(crate) trait Handle {
    /// Fails if the caller would wrongly expect a statement to commit together with the earlier
    /// ones.
    fn connection(&mut self) -> Result<&mut PgConnection, Error>;
}

impl Handle for PgConnection {
    fn connection(&mut self) -> Result<&mut PgConnection, Error> {
        Ok(self)
    }
}

impl Handle for PoolConnection<Postgres> {
    fn connection(&mut self) -> Result<&mut PgConnection, Error> {
        Ok(self)
    }
}

impl Handle for sqlx::Transaction<'_, Postgres> {
    fn connection(&mut self) -> Result<&mut PgConnection, Error> {
        Error::require_open(self.is_in_transaction())?;
        Ok(self)
    }
}

/// Implements [`Writer`] for each [`Handle`].
macro_rules! writer {
    ($($connection:ty)*) => {$(
        impl Writer for $connection {
            async fn append(&mut self, event: &Append<'_>) -> Result<(), Error> {
                append(self.connection()?, event).await
            }

            async fn append_many(&mut self, events: &[Append<'_>]) -> Result<(), Error> {
                append_many(self.connection()?, events).await
            }

            async fn refuse(&mut self, reason: &str) {
                refuse(self, reason).await;
            }
        }
    )*};
}
writer!(PgConnection PoolConnection<Postgres> sqlx::Transaction<'_, Postgres>);

async fn append(connection: &mut PgConnection, event: &Append<'_>) -> Result<(), Error> {
    let stored = store(connection, APPEND, event, event.sequence, event.event_id);
    stored.await.map(drop)
}

/// Runs a statement with the parameters of `APPEND`, and returns the event id. A statement that
/// schedules the event takes its due time in place of the sequence, and may take a key in place of
/// the event id.
pub(crate) async fn store(
    connection: &mut PgConnection,
    statement: &'static str,
    event: &Append<'_>,
    sequence_or_due_time: Option<i64>,
    event_id_or_key: &str,
) -> Result<String, Error> {
    require_transaction(connection).await?;
    let query = sqlx::query_scalar(statement)
        .bind(event.contract.id())
        .bind(event.aggregate_id)
        .bind(event.payload)
        .bind(sequence_or_due_time)
        .bind(event.index)
        .bind(event.contract.version())
        .bind(event_id_or_key)
        .bind(event.occurred_at.map(epoch_micros))
        .bind(event.correlation_id)
        .bind(event.causation_id)
        .bind(trace_header(event.traceparent))
        .bind(trace_header(event.tracestate))
        .bind(event.tenant_id)
        .bind(event.schema_sha256);
    query.fetch_one(connection).await.map_err(refusal)
}

async fn append_many(connection: &mut PgConnection, events: &[Append<'_>]) -> Result<(), Error> {
    require_transaction(connection).await?;

    let members = events.iter().map(arguments);
    let times: Vec<_> =
        events.iter().map(|event| event.occurred_at).map(|time| time.map(epoch_micros)).collect();
    let query = sqlx::query(APPEND_MANY)
        .bind(members.collect::<serde_json::Value>().to_string())
        .bind(times);
    query.execute(connection).await.map(drop).map_err(|error| {
        // The message says which event of the batch was rejected, and the detail says why.
        let message = error.as_database_error().map(DatabaseError::message);
        let which_event = message.unwrap_or_default().to_owned();
        refusal(error).prefixed(which_event)
    })
}

/// In autocommit mode, an event and its business row would commit separately.
async fn require_transaction(connection: &mut PgConnection) -> Result<(), Error> {
    if connection.is_in_transaction() {
        return Ok(());
    }

    // sqlx does not see a BEGIN that was sent as a query. In the simple query protocol, the two
    // times are equal only in a transaction's first statement.
    let probe = connection.fetch_one("SELECT transaction_timestamp() = statement_timestamp()");
    let autocommit = probe.await.and_then(|row| row.try_get::<bool, _>(0));
    if autocommit.map_err(Error::Database)? {
        let finding = "connection: it has no transaction, so the event would not commit together with a business \
                       row; pass the transaction from `begin()`";
        return Err(Error::Refused(Findings(vec![finding.to_owned()])));
    }
    Ok(())
}

/// Aborts the transaction by calling a function that always raises an error. If the call does not
/// reach the server, the connection is lost and the transaction cannot commit either.
async fn refuse(connection: &mut PgConnection, reason: &str) {
    let query = sqlx::query(REFUSE).bind(reason);
    let _refused = query.execute(connection).await;
}

/// Classifies a failed statement by its SQLSTATE. A rejection's detail has one finding per line.
pub(crate) fn refusal(error: sqlx::Error) -> Error {
    let server_error =
        error.as_database_error().and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
    match server_error.map(|server_error| (server_error.code(), server_error)) {
        Some((EVENT_REJECTED, server_error)) => {
            let findings = server_error.detail().unwrap_or(server_error.message());
            Error::Refused(Findings(findings.lines().map(str::to_owned).collect()))
        }
        Some((APPENDS_FROZEN, _)) => Error::Frozen,
        Some((UNIQUE_VIOLATION, _)) => Error::Exists(error),
        _ => Error::Database(error),
    }
}
