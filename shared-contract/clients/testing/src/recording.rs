//! A writer that needs no database.

use countersign::{Append, Error, Event, ScheduleWriter, Writer};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::SystemTime;

/// Takes the place of a transaction, and records the events that pass validation. As in a
/// transaction, a rejected event discards the earlier ones and fails the later ones.
///
/// ```
/// # #[derive(serde::Serialize, serde::Deserialize, countersign::Event)]
/// # #[event("shop.order.paid")]
/// # struct OrderPaid { total: rust_decimal::Decimal }
/// # async fn test() -> Result<(), countersign::Error> {
/// let mut writer = countersign_testing::RecordingWriter::default();
/// countersign::Outbox::new().append(&mut writer, "order-1", 1, &OrderPaid { total: 42.into() }).await?;
///
/// assert_eq!(writer.events()[0].aggregate_id, "order-1");
/// assert_eq!(writer.payloads::<OrderPaid>()[0].total, 42.into());
/// # Ok(())
/// # }
/// ```
///
/// The database's own checks do not run: id syntax, payload size, duplicates and the tenant policy.
#[derive(Debug, Default)]
pub struct RecordingWriter {
    events: Vec<RecordedEvent>,
    is_aborted: bool,
}

/// An event that a [`RecordingWriter`] has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordedEvent {
    /// The event id.
    pub id: String,
    /// The contract id.
    pub contract: &'static str,
    /// The contract's version.
    pub version: i32,
    /// The aggregate's id.
    pub aggregate_id: String,
    /// The aggregate's version.
    pub sequence: Option<i64>,
    /// The event's number among those that share its sequence.
    pub index: i32,
    /// The payload that consumers would receive.
    pub payload: Value,
    /// When the event occurred, if the caller set it.
    pub occurred_at: Option<SystemTime>,
    /// The correlation id, if the caller set it.
    pub correlation_id: Option<String>,
    /// The causation id.
    pub causation_id: Option<String>,
    /// The W3C `traceparent` header.
    pub traceparent: Option<String>,
    /// The tenant.
    pub tenant_id: Option<String>,
    /// The key of a scheduled event.
    pub key: Option<String>,
    /// When a scheduled event is due.
    pub deliver_at: Option<SystemTime>,
}

impl RecordingWriter {
    /// The events that a commit would store, including the scheduled ones.
    pub fn events(&self) -> &[RecordedEvent] {
        &self.events
    }

    /// The payloads of the events of one contract version.
    ///
    /// # Panics
    /// If the type cannot deserialize what it has serialized.
    pub fn payloads<E: Event + DeserializeOwned>(&self) -> Vec<E> {
        let wanted = (E::contract().id(), E::contract().version());
        let events = self.events.iter().filter(|event| (event.contract, event.version) == wanted);
        events
            .map(|event| E::deserialize(&event.payload).expect("the payload fits its own type"))
            .collect()
    }

    fn require_open(&self) -> Result<(), Error> {
        if self.is_aborted {
            Err(Error::Refused(
                "an earlier event was rejected, which aborts the transaction".to_owned().into(),
            ))
        } else {
            Ok(())
        }
    }

    fn record(
        &mut self,
        event: &Append<'_>,
        schedule: Option<(&str, SystemTime)>,
    ) -> Result<(), Error> {
        self.require_open()?;
        let payload = serde_json::from_str(event.payload)
            .map_err(|error| Error::Refused(error.to_string().into()))?;

        let (key, deliver_at) = schedule.unzip();
        self.events.push(RecordedEvent {
            id: event.event_id.to_owned(),
            contract: event.contract.id(),
            version: event.contract.version(),
            aggregate_id: event.aggregate_id.to_owned(),
            sequence: event.sequence,
            index: event.index,
            payload,
            occurred_at: event.occurred_at,
            correlation_id: event.correlation_id.map(str::to_owned),
            causation_id: event.causation_id.map(str::to_owned),
            traceparent: event.traceparent.map(str::to_owned),
            tenant_id: event.tenant_id.map(str::to_owned),
            key: key.map(str::to_owned),
            deliver_at,
        });
        Ok(())
    }
}

impl Writer for RecordingWriter {
    async fn append(&mut self, event: &Append<'_>) -> Result<(), Error> {
        self.record(event, None)
    }

    async fn refuse(&mut self, _reason: &str) {
        (self.events, self.is_aborted) = (Vec::new(), true);
    }
}

impl ScheduleWriter for RecordingWriter {
    async fn schedule_by_key(
        &mut self,
        key: &str,
        deliver_at: SystemTime,
        event: &Append<'_>,
    ) -> Result<String, Error> {
        self.cancel_by_key(key, event.tenant_id).await?;
        self.record(event, Some((key, deliver_at)))?;
        Ok(event.event_id.to_owned())
    }

    async fn cancel_by_key(&mut self, key: &str, tenant_id: Option<&str>) -> Result<bool, Error> {
        self.require_open()?;
        let tenant_id = tenant_id.filter(|id| *id != "system");
        let before = self.events.len();
        self.events.retain(|event| {
            (event.key.as_deref(), event.tenant_id.as_deref()) != (Some(key), tenant_id)
        });
        Ok(self.events.len() < before)
    }
}
