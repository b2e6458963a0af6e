//! An append as SQL text and parameters, independent of any driver.

use crate::{Append, Event, Findings, Outbox, Sequence};
use serde_json::Value;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

/// `$1` is a JSON object with the [`arguments`], and with `occurred_at` in microseconds since the
/// Unix epoch.
const APPEND: &str = "SELECT countersign.append(contract, aggregate_id, payload, sequence, event_index, version, event_id, \
         timestamptz 'epoch' + occurred_at * interval '1 microsecond', correlation_id, causation_id, traceparent, tracestate, \
         tenant_id, schema_sha256) \
     FROM json_to_record($1::text::json) AS event (contract text, aggregate_id text, payload text, sequence bigint, \
         event_index integer, version integer, event_id text, occurred_at bigint, correlation_id text, causation_id text, \
         traceparent text, tracestate text, tenant_id text, schema_sha256 text)";
/// Always fails, which aborts the transaction. `$1` is the reason.
pub(crate) const REFUSE: &str = "SELECT countersign.refuse($1::text)";

/// An append that any PostgreSQL driver can run: one SQL statement with one text parameter.
/// It returns the event id.
///
/// ```
/// # #[derive(serde::Serialize, serde::Deserialize, countersign::Event)]
/// # #[event("shop.order.paid")]
/// # struct OrderPaid { total: rust_decimal::Decimal }
/// # struct Transaction;
/// # impl Transaction { async fn execute(&self, _: &str, _: &[&&str]) -> std::io::Result<()> { Ok(()) } }
/// # async fn pay(tx: Transaction, paid: OrderPaid) -> std::io::Result<()> {
/// // `tx` is a transaction of tokio-postgres.
/// let append = countersign::Outbox::new().statement("order-1", 17, &paid);
/// tx.execute(append.sql(), &[&append.parameter()]).await?;
/// # Ok(())
/// # }
/// ```
///
/// Always run the statement. That of an invalid event fails with SQLSTATE `CS001` and aborts the
/// transaction, so your row cannot commit without its event.
#[derive(Clone)]
#[must_use = "nothing is appended until the statement is run"]
pub struct Statement {
    /// The event as JSON, or the reasons for its rejection.
    parameter: String,
    /// An error if the event is invalid, which selects `REFUSE` instead of `APPEND`.
    event_id: Result<String, Findings>,
}

impl Outbox {
    /// Validates an event as [`Outbox::append`] does, and returns the statement that appends or
    /// rejects it.
    pub fn statement<E: Event>(
        &self,
        aggregate_id: impl fmt::Display,
        sequence: impl Into<Sequence>,
        event: &E,
    ) -> Statement {
        match self.event(aggregate_id, sequence, event).as_append() {
            Ok(event) => {
                let mut parameter = arguments(&event);
                parameter["occurred_at"] = event.occurred_at.map(epoch_micros).into();
                Statement {
                    parameter: parameter.to_string(),
                    event_id: Ok(event.event_id.to_owned()),
                }
            }
            Err(findings) => Statement { parameter: findings.to_string(), event_id: Err(findings) },
        }
    }
}

impl Statement {
    /// The SQL text, which contains no data.
    pub fn sql(&self) -> &'static str {
        if self.event_id.is_ok() { APPEND } else { REFUSE }
    }

    /// The value to bind to `$1` as text. It contains the payload, so do not log it.
    pub fn parameter(&self) -> &str {
        &self.parameter
    }

    /// The id that the event will have.
    ///
    /// # Errors
    /// The payload does not match its schema.
    pub fn event_id(&self) -> Result<&str, Findings> {
        self.event_id.as_deref().map_err(Findings::clone)
    }
}

/// Leaves out the payload.
impl fmt::Debug for Statement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Statement")
            .field("event_id", &self.event_id)
            .finish_non_exhaustive()
    }
}

/// The arguments of `countersign.append` by name, except the time.
pub(crate) fn arguments(event: &Append<'_>) -> Value {
    serde_json::json!({
        "contract": event.contract.id(),
        "aggregate_id": event.aggregate_id,
        "payload": event.payload,
        "sequence": event.sequence,
        "event_index": event.index,
        "version": event.contract.version(),
        "event_id": event.event_id,
        "correlation_id": event.correlation_id,
        "causation_id": event.causation_id,
        "traceparent": trace_header(event.traceparent),
        "tracestate": trace_header(event.tracestate),
        "tenant_id": event.tenant_id,
        "schema_sha256": event.schema_sha256,
    })
}

/// The database normalizes trace context, but a NUL character would fail the statement before that.
pub(crate) fn trace_header(header: Option<&str>) -> Option<&str> {
    header.filter(|header| !header.contains('\0'))
}

/// Rounds down. A time that overflows becomes one that the outbox rejects.
pub(crate) fn epoch_micros(instant: SystemTime) -> i64 {
    match instant.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_micros()).unwrap_or(i64::MAX),
        Err(before) => {
            let micros = before.duration().as_nanos().div_ceil(1000);
            i64::try_from(micros).map_or(i64::MIN, |micros| -micros)
        }
    }
}
