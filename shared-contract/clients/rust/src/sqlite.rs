//! Appends on SQLite. This is the counterpart of PostgreSQL's `countersign.append`, run in the
//! caller's transaction.
//!
//! Invariant: an append either succeeds or leaves a guard row, whose foreign key violation keeps
//! the transaction from committing. That needs `PRAGMA foreign_keys`, which `sqlx` enables; without
//! it every append is rejected.
//!
//! A *finding* is one reason for rejecting an event.
//!
//! A transaction that reads before it writes should begin with `BEGIN IMMEDIATE`.

use crate::statement::epoch_micros;
use crate::{Append, Error, Writer};
use domain_core::envelope::Envelope;
use domain_core::hashing::{PartitionKey, envelope_sha256};
use domain_core::identity::{
    AggregateId, AggregateSequence, CausationId, CorrelationId, EventId, EventIndex, IdentityError,
    SYSTEM_SCOPE, TenantId, TenantMode,
};
use domain_core::trace;
use shared_contract::findings::Findings;
use shared_contract::json;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, Sqlite, SqliteConnection};

/// Allocates the event's position, its number in the outbox, from the one control row. Also reads
/// whether appends are frozen, and whether the relay is the system that publishes events (`ours`).
/// Neither can change while this transaction holds the write lock. `$1` is the event's time in Unix
/// milliseconds, or NULL for now.
const ALLOCATE_POSITION: &str = "UPDATE outbox_gate SET position = position + 1 \
     RETURNING position, admission = 'FROZEN' AS frozen, authority = 'POLLING_V2' AS ours, \
               strftime('%Y-%m-%dT%H:%M:%fZ', coalesce($1 / 1000.0, unixepoch('subsec')), 'unixepoch') AS occurred_at";
/// Reads version `$2` of contract `$1` with its destination, and whether foreign keys are enforced.
/// It always returns one row, whose contract columns are NULL if that version is not published.
const CONTRACT: &str = "SELECT c.destination, c.aggregate_type, c.schema_sha256, c.schema, d.maximum_envelope_bytes, d.tenants, foreign_keys \
     FROM pragma_foreign_keys LEFT JOIN outbox_contract c ON c.contract_id = $1 AND c.payload_version = $2 \
     LEFT JOIN outbox_destination d ON d.destination = c.destination";
/// `lane` is the relay's queue for the event. `vouched` means that the payload was validated.
/// `partition_key_text` is the aggregate's ordering key, and the view `outbox_clock` has the time.
const APPEND: &str = "INSERT INTO outbox_event (position, aggregate_sequence, created_at, aggregate_event_index, lane, \
         payload_version, vouched, contract_id, event_id, partition_key_text, traceparent, tracestate, \
         envelope_sha256, envelope_bytes) \
     SELECT $1, $2, now, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13 FROM outbox_clock";

/// The years 1 to 9999, in milliseconds.
const YEARS: std::ops::RangeInclusive<i64> = -62_135_596_800_000..=253_402_300_799_999;

const SQLITE_BUSY: &str = "5";

impl Writer for sqlx::Transaction<'_, Sqlite> {
    async fn append(&mut self, event: &Append<'_>) -> Result<(), Error> {
        Error::require_open(sqlx::Connection::is_in_transaction(&**self))?;
        // The guard row stays until the event is stored, so a caller that cancels this future
        // cannot commit without it.
        let guard = insert_guard(self).await?;
        append(self, event).await?;
        let delete_guard = sqlx::query("DELETE FROM outbox_refusal WHERE rowid = $1").bind(guard);
        delete_guard.execute(&mut **self).await?;
        Ok(())
    }

    async fn refuse(&mut self, _reason: &str) {
        // If this insert fails, the transaction cannot write anything else either.
        let _ = insert_guard(self).await;
    }
}

/// Inserts the guard row that keeps the transaction from committing, and returns its rowid.
async fn insert_guard(connection: &mut SqliteConnection) -> Result<i64, sqlx::Error> {
    loop {
        let insert = "INSERT INTO outbox_refusal DEFAULT VALUES RETURNING rowid";
        let inserted = sqlx::query_scalar(insert).fetch_one(&mut *connection).await;
        match &inserted {
            // Retry on SQLITE_BUSY. Otherwise the transaction could get the write lock later, and
            // commit without the guard.
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(SQLITE_BUSY) => {}
            _ => return inserted,
        }
    }
}

/// Allocates a position, validates the event against its published contract, builds its envelope
/// (the JSON document with the payload and its metadata), and inserts it.
async fn append(connection: &mut SqliteConnection, event: &Append<'_>) -> Result<(), Error> {
    let occurred_at = event.occurred_at.map(|at| epoch_micros(at).div_euclid(1000));
    let control_row =
        sqlx::query(ALLOCATE_POSITION).bind(occurred_at).fetch_one(&mut *connection).await?;
    if control_row.try_get("frozen")? {
        return Err(Error::Frozen);
    }

    let id = event.contract.id();
    let version = event.contract.version();
    let published =
        sqlx::query(CONTRACT).bind(id).bind(version).fetch_one(&mut *connection).await?;

    let mut findings = validate(event, occurred_at, &published)?;
    let Some(destination) = published.try_get::<Option<&str>, _>("destination")? else {
        findings.push(unpublished_finding(connection, id).await?);
        return Err(Error::Refused(Findings(findings)));
    };
    if !findings.is_empty() {
        return Err(Error::Refused(Findings(findings)));
    }

    let position = control_row.try_get("position")?;
    let aggregate_type = published.try_get("aggregate_type")?;
    let envelope = Envelope {
        event_id: event.event_id,
        contract_id: id,
        payload_version: version.cast_unsigned(),
        destination,
        aggregate_type,
        aggregate_id: event.aggregate_id.into(),
        sequence: event.sequence.unwrap_or(position),
        index: event.index,
        occurred_at: control_row.try_get("occurred_at")?,
        correlation_id: event.correlation_id.unwrap_or(event.event_id),
        causation_id: event.causation_id,
        tenant_id: event.tenant_id,
        payload: event.payload,
    };

    // All events of an aggregate get the same key. Those without a tenant hash a reserved name.
    let scope = event.tenant_id.unwrap_or(SYSTEM_SCOPE);
    let key = PartitionKey::derive(scope, destination, aggregate_type, event.aggregate_id);
    let document = envelope.write().into_bytes();
    check_size(&document, published.try_get("maximum_envelope_bytes")?)?;

    let (traceparent, tracestate) = trace::normalize(event.traceparent, event.tracestate);
    // SQLite has one lane. An event joins it only if the relay is the system that publishes.
    let lane = control_row.try_get::<bool, _>("ours")?.then_some(0);
    let is_payload_validated = event.schema_sha256.is_some();
    let insert = sqlx::query(APPEND)
        .bind(position)
        .bind(envelope.sequence)
        .bind(event.index)
        .bind(lane)
        .bind(version)
        .bind(is_payload_validated)
        .bind(id)
        .bind(event.event_id)
        .bind(key.as_str())
        .bind(traceparent)
        .bind(tracestate)
        .bind(envelope_sha256(&document).as_bytes().to_vec())
        .bind(document);
    insert.execute(connection).await?;
    Ok(())
}

/// Says whether the whole contract is unpublished, or only the event's version of it.
async fn unpublished_finding(
    connection: &mut SqliteConnection,
    contract_id: &str,
) -> Result<String, sqlx::Error> {
    let query = sqlx::query("SELECT 1 FROM outbox_contract WHERE contract_id = $1");
    let other_version = query.bind(contract_id).fetch_optional(connection).await?;
    let field = if other_version.is_some() { "version" } else { "contract" };
    Ok(format!("{field}: not published in this database"))
}

fn check_size(envelope: &[u8], maximum: u32) -> Result<(), Error> {
    let bytes = envelope.len();
    if bytes > maximum as usize {
        let finding = format!(
            "payload: with its envelope at most {maximum} bytes for this destination, not {bytes}"
        );
        return Err(Error::Refused(finding.into()));
    }
    Ok(())
}

/// All validation errors, each under the name of the corresponding argument of
/// `countersign.append`.
fn validate(
    event: &Append<'_>,
    occurred_at: Option<i64>,
    published: &SqliteRow,
) -> Result<Vec<String>, sqlx::Error> {
    let correlation = event.correlation_id;
    let causation = event.causation_id;
    let identities = [
        field_error("aggregate_id", AggregateId::parse(event.aggregate_id)),
        field_error("event_id", EventId::parse(event.event_id)),
        field_error("correlation_id", correlation.map(CorrelationId::parse).transpose()),
        field_error("causation_id", causation.map(CausationId::parse).transpose()),
        field_error("tenant_id", event.tenant_id.map(TenantId::parse).transpose()),
        field_error("sequence", event.sequence.map(AggregateSequence::new).transpose()),
        field_error("event_index", EventIndex::new(event.index.into())),
    ];

    let payload = json::read(event.payload.as_bytes(), usize::MAX);
    // Whether each rule is met, and its finding if it is not.
    let rules = [
        (published.try_get("foreign_keys")?, FOREIGN_KEYS_FINDING),
        (payload.is_ok_and(|payload| payload.is_object()), PAYLOAD_FINDING),
        (occurred_at.is_none_or(|at| YEARS.contains(&at)), YEAR_FINDING),
        (matches_published_schema(event, published)?, SCHEMA_FINDING),
    ];

    let tenants: Option<&str> = published.try_get("tenants")?;
    let tenants = tenants.and_then(TenantMode::from_name);
    let tenant = tenants
        .and_then(|mode| mode.refusal(event.tenant_id.is_some()))
        .map(|why| format!("tenant_id: {why}"));
    let broken = rules.into_iter().filter(|(is_met, _)| !is_met).map(|(_, rule)| rule.to_owned());
    Ok(identities.into_iter().flatten().chain(tenant).chain(broken).collect())
}

/// Whether the client validated the payload against the published schema, apart from formatting.
/// Also true if there is nothing to compare.
fn matches_published_schema(
    event: &Append<'_>,
    published: &SqliteRow,
) -> Result<bool, sqlx::Error> {
    let published_hash: Option<&str> = published.try_get("schema_sha256")?;
    let validated_hash = event.schema_sha256;
    if published_hash.is_none() || validated_hash.is_none() || validated_hash == published_hash {
        return Ok(true);
    }

    // The published hash covers the file's text, and the client's hash its JSON value.
    // The published text needs parsing only if it differs from the text that was compiled in.
    let same_text =
        event.contract.schema().ok().filter(|compiled| Some(compiled.sha256()) == published_hash);
    Ok(match same_text {
        Some(compiled) => Some(compiled.json_sha256()) == validated_hash,
        None => {
            shared_contract::schema::identity(published.try_get("schema")?).as_deref()
                == validated_hash
        }
    })
}

const FOREIGN_KEYS_FINDING: &str = "connection: foreign keys must be enabled (PRAGMA foreign_keys = ON), or the transaction \
    could commit after a rejected event";
const PAYLOAD_FINDING: &str = "payload: must be a well-formed JSON object without duplicate keys, NUL characters or unpaired surrogates";
const YEAR_FINDING: &str = "occurred_at: the year must be between 1 and 9999";
const SCHEMA_FINDING: &str = "schema_sha256: does not match the published schema";

fn field_error<T>(field: &str, parsed: Result<T, IdentityError>) -> Option<String> {
    parsed.err().map(|error| format!("{field}: {error}"))
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        if error.as_database_error().is_some_and(|error| error.is_unique_violation()) {
            Self::Exists(error)
        } else {
            Self::Database(error)
        }
    }
}
