//! The API for appending events, independent of the database.

use crate::{Contract, Error, Event};
use shared_contract::findings::Findings;
use std::collections::HashMap;
use std::fmt::Display;
use std::time::SystemTime;
use uuid::Uuid;

/// Appends events with optional metadata.
///
/// Each metadata method returns a copy, whose metadata applies to every event that the copy
/// appends.
///
/// ```no_run
/// # #[derive(serde::Serialize, serde::Deserialize, countersign::Event)]
/// # #[event("shop.order.paid")]
/// # struct OrderPaid { total: rust_decimal::Decimal }
/// # async fn pay(tx: &mut sqlx::PgTransaction<'_>, paid: OrderPaid) -> Result<(), countersign::Error> {
/// let outbox = countersign::Outbox::new().tenant_id("acme").correlation_id("request-7");
/// outbox.event_id("payment-1").append(tx, "order-1", None, &paid).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Outbox {
    pub(crate) event_id: Option<String>,
    index: i32,
    occurred_at: Option<SystemTime>,
    correlation_id: Option<String>,
    causation_id: Option<String>,
    traceparent: Option<String>,
    tracestate: Option<String>,
    inject_trace: Option<fn(&mut HashMap<String, String>)>,
    pub(crate) tenant_id: Option<String>,
}

impl Outbox {
    /// An outbox with default metadata.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends an event in the caller's transaction and returns its id.
    ///
    /// `sequence` is the aggregate's version; `None` leaves the order to the outbox. The
    /// aggregate's other writers wait until this transaction ends.
    ///
    /// A connection without a transaction is refused.
    ///
    /// # Errors
    /// [`Error`]; the transaction cannot commit then.
    pub async fn append<E: Event>(
        &self,
        transaction: &mut impl Writer,
        aggregate_id: impl Display,
        sequence: impl Into<Sequence>,
        event: &E,
    ) -> Result<String, Error> {
        let event = self.event(aggregate_id, sequence, event);
        let append = accepted(transaction, event.as_append()).await?;
        transaction.append(&append).await?;
        Ok(event.id)
    }

    /// Serializes an event for [`Outbox::append_many`], with this outbox's metadata.
    pub fn event<E: Event>(
        &self,
        aggregate_id: impl Display,
        sequence: impl Into<Sequence>,
        event: &E,
    ) -> NewEvent {
        let contract = E::contract();
        let id = self.event_id.clone();
        let mut metadata = self.clone();
        if let (None, Some(inject)) = (&self.traceparent, self.inject_trace) {
            let mut headers = HashMap::new();
            inject(&mut headers);
            metadata.traceparent = headers.remove("traceparent");
            metadata.tracestate = headers.remove("tracestate");
        }

        NewEvent {
            id: id.unwrap_or_else(|| Uuid::now_v7().to_string()),
            contract,
            aggregate_id: aggregate_id.to_string(),
            sequence: sequence.into().0,
            payload: contract.payload(event),
            metadata,
        }
    }

    /// Appends events in order and returns their ids. On PostgreSQL it takes one round trip.
    ///
    /// It validates and stores each event as [`Outbox::append`] does, with the metadata of the
    /// outbox that created it.
    ///
    /// # Errors
    /// [`Error`]; the transaction cannot commit then.
    /// The first finding of [`Error::Refused`] has the event's index.
    pub async fn append_many(
        &self,
        transaction: &mut impl Writer,
        events: &[NewEvent],
    ) -> Result<Vec<String>, Error> {
        let mut appends = Vec::with_capacity(events.len());
        for (index, event) in events.iter().enumerate() {
            let append = accepted(transaction, event.as_append()).await;
            appends.push(append.map_err(|error| error.at_index(index))?);
        }
        transaction.append_many(&appends).await?;
        Ok(events.iter().map(|event| event.id.clone()).collect())
    }

    /// Sets the id of every event that the returned copy appends, so use that copy for one event
    /// only. By default, each event gets a new UUIDv7.
    #[must_use]
    pub fn event_id(&self, id: impl Display) -> Self {
        self.with(|outbox| outbox.event_id = Some(id.to_string()))
    }

    /// Numbers the events that share one sequence. The default is 0.
    #[must_use]
    pub fn index(&self, index: i32) -> Self {
        self.with(|outbox| outbox.index = index)
    }

    /// Sets when the event occurred, as a value of `std`, `time` or `chrono`.
    /// The default is the time of the append.
    #[must_use]
    pub fn occurred_at(&self, instant: impl Into<SystemTime>) -> Self {
        self.with(|outbox| outbox.occurred_at = Some(instant.into()))
    }

    /// Sets the id that groups the events of one workflow. The default is the event's own id.
    #[must_use]
    pub fn correlation_id(&self, id: impl Display) -> Self {
        self.with(|outbox| outbox.correlation_id = Some(request_id(id)))
    }

    /// Sets the id of the command or event that caused this event.
    #[must_use]
    pub fn causation_id(&self, id: impl Display) -> Self {
        self.with(|outbox| outbox.causation_id = Some(request_id(id)))
    }

    /// Sets the W3C trace context that the event belongs to.
    /// An unusable header is dropped, and never fails the append.
    #[must_use]
    pub fn trace(&self, traceparent: impl Display, tracestate: impl Display) -> Self {
        let state = tracestate.to_string();
        self.with(|outbox| {
            outbox.traceparent = Some(traceparent.to_string());
            outbox.tracestate = (!state.is_empty()).then_some(state);
        })
    }

    /// Calls `inject` for each event without an explicit [`Outbox::trace`]. It sets the headers
    /// `traceparent` and `tracestate`, as an OpenTelemetry propagator does. For a batch, it runs in
    /// [`Outbox::event`].
    ///
    /// ```
    /// use opentelemetry::propagation::TextMapPropagator as _;
    /// use opentelemetry_sdk::propagation::TraceContextPropagator;
    ///
    /// let outbox = countersign::Outbox::new().trace_context(|headers| TraceContextPropagator::new().inject(headers));
    /// ```
    #[must_use]
    pub fn trace_context(&self, inject: fn(&mut HashMap<String, String>)) -> Self {
        self.with(|outbox| outbox.inject_trace = Some(inject))
    }

    /// Sets the tenant, in a multi-tenant deployment.
    #[must_use]
    pub fn tenant_id(&self, id: impl Display) -> Self {
        self.with(|outbox| outbox.tenant_id = Some(id.to_string()))
    }

    fn with(&self, set: impl FnOnce(&mut Self)) -> Self {
        let mut outbox = self.clone();
        set(&mut outbox);
        outbox
    }
}

/// Keeps the transaction from committing if the event was rejected.
pub(crate) async fn accepted<'a>(
    transaction: &mut impl Writer,
    event: Result<Append<'a>, Findings>,
) -> Result<Append<'a>, Error> {
    if let Err(findings) = &event {
        transaction.refuse(&findings.to_string()).await;
    }
    event.map_err(Error::Refused)
}

/// Replaces NUL, which PostgreSQL cannot receive. The database then normalizes or rejects the id.
fn request_id(id: impl Display) -> String {
    id.to_string().replace('\0', "\u{fffd}")
}

/// An event for [`Outbox::append_many`]. [`Outbox::event`] creates one.
#[derive(Clone)]
#[must_use]
pub struct NewEvent {
    id: String,
    contract: &'static Contract,
    aggregate_id: String,
    sequence: Option<i64>,
    /// The text and the schema's hash.
    payload: Result<(String, &'static str), Findings>,
    metadata: Outbox,
}

impl NewEvent {
    pub(crate) fn as_append(&self) -> Result<Append<'_>, Findings> {
        let (payload, schema_sha256) = self.payload.as_ref().map_err(Findings::clone)?;
        let metadata = &self.metadata;
        Ok(Append {
            contract: self.contract,
            aggregate_id: &self.aggregate_id,
            sequence: self.sequence,
            event_id: &self.id,
            payload,
            schema_sha256: Some(schema_sha256),
            index: metadata.index,
            occurred_at: metadata.occurred_at,
            correlation_id: metadata.correlation_id.as_deref(),
            causation_id: metadata.causation_id.as_deref(),
            traceparent: metadata.traceparent.as_deref(),
            tracestate: metadata.tracestate.as_deref(),
            tenant_id: metadata.tenant_id.as_deref(),
        })
    }
}

/// Leaves out the payload, so that an event can be logged.
impl std::fmt::Debug for NewEvent {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut event = formatter.debug_struct("NewEvent");
        event.field("id", &self.id).finish_non_exhaustive()
    }
}

/// An aggregate's version: any integer, or `None`.
#[derive(Debug, Clone, Copy)]
pub struct Sequence(Option<i64>);

impl From<Option<i64>> for Sequence {
    fn from(number: Option<i64>) -> Self {
        Self(number)
    }
}

/// A number that overflows `i64` becomes `i64::MAX`, which the outbox rejects.
macro_rules! sequence_from {
    ($($integer:ty)*) => {$(
        impl From<$integer> for Sequence {
            fn from(number: $integer) -> Self {
                Self(Some(i64::try_from(number).unwrap_or(i64::MAX)))
            }
        }
    )*};
}
sequence_from!(i16 i32 i64 u16 u32 u64 usize);

/// A validated event, as a [`Writer`] receives it.
#[derive(Debug, Clone, Copy)]
pub struct Append<'a> {
    /// The contract version.
    pub contract: &'static Contract,
    /// The aggregate's id.
    pub aggregate_id: &'a str,
    /// The aggregate's version.
    pub sequence: Option<i64>,
    /// The event id.
    pub event_id: &'a str,
    /// The payload, as JSON text.
    pub payload: &'a str,
    /// The hash of the schema that the payload was validated against.
    pub schema_sha256: Option<&'a str>,
    /// The event's number among those that share its sequence.
    pub index: i32,
    /// When the event occurred. `None` means the time of the append.
    pub occurred_at: Option<SystemTime>,
    /// Groups the events of one workflow.
    pub correlation_id: Option<&'a str>,
    /// The id of the command or event that caused this event.
    pub causation_id: Option<&'a str>,
    /// The W3C `traceparent` header.
    pub traceparent: Option<&'a str>,
    /// The W3C `tracestate` header.
    pub tracestate: Option<&'a str>,
    /// The tenant.
    pub tenant_id: Option<&'a str>,
}

/// The caller's transaction or connection, on a database that has an outbox. For another PostgreSQL
/// driver, run a [`Statement`](crate::Statement) instead of implementing this trait.
pub trait Writer: Send {
    /// Appends the event. After an error the transaction MUST be unable to commit.
    fn append(&mut self, append: &Append<'_>) -> impl Future<Output = Result<(), Error>> + Send;

    /// Appends the events in order, one at a time by default.
    /// After an error the transaction MUST be unable to commit.
    fn append_many(
        &mut self,
        appends: &[Append<'_>],
    ) -> impl Future<Output = Result<(), Error>> + Send {
        async move {
            for (index, append) in appends.iter().enumerate() {
                let appended = self.append(append).await;
                appended.map_err(|error| error.at_index(index))?;
            }
            Ok(())
        }
    }

    /// Makes the transaction unable to commit, because an event failed validation before it reached
    /// the database.
    fn refuse(&mut self, reason: &str) -> impl Future<Output = ()> + Send;
}
