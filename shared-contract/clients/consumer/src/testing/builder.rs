//! Creates a received event by writing a record and reading it with the consumer's decoder.

use crate::{Findings, Received};
use application_core::inbox::consume::Reading;
use application_core::inbox::ports::{Headers, Record};
use application_core::wire::{Captured, Content};
use contracts::Subscription;
use countersign::Event;
use domain_core::hashing::envelope_sha256;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use std::fmt::Display;
use std::time::SystemTime;
use time::OffsetDateTime;
use time::macros::format_description;

/// Builds a [`Received`] for a test. All metadata is optional.
#[derive(Debug)]
#[must_use]
pub struct ReceivedBuilder<E> {
    payload: E,
    /// The result of checking the payload against its contract's schema, which `build` reports.
    validation: Result<(), Findings>,
    /// The event's metadata as a JSON object, without the payload.
    envelope: Value,
    headers: Vec<(String, Vec<u8>)>,
}

/// The record's value: the metadata and the payload in one JSON object.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    envelope: &'a Value,
    payload: &'a RawValue,
}

impl<E: Serialize> Received<E> {
    /// Starts to build an event of the payload's contract, for a test.
    pub fn builder(payload: E) -> ReceivedBuilder<E>
    where
        E: Event,
    {
        let contract = E::contract();
        ReceivedBuilder {
            validation: contract.payload(&payload).map(drop),
            ..Self::builder_for(contract.id(), contract.version(), payload)
        }
    }

    /// Like [`builder`](Self::builder), for any contract version and any JSON object, which is not
    /// validated.
    pub fn builder_for(contract: &str, version: i32, payload: E) -> ReceivedBuilder<E> {
        ReceivedBuilder {
            payload,
            validation: Ok(()),
            envelope: json!({
                "envelopeVersion": 1,
                "eventId": uuid::Uuid::now_v7().to_string(),
                "contractId": contract,
                "payloadVersion": version,
                "logicalDestination": "test",
                "aggregate": {"type": "test", "id": "1", "sequence": 1, "eventIndex": 0},
                "occurredAt": "2000-01-01T00:00:00.000Z",
                "contentType": "application/json",
            }),
            headers: Vec::new(),
        }
    }
}

impl<E: Serialize> ReceivedBuilder<E> {
    /// Sets the event id. The default is a new UUID.
    pub fn event_id(mut self, id: impl Display) -> Self {
        self.envelope["eventId"] = id.to_string().into();
        self
    }

    /// Sets the correlation id. The default is the event id.
    pub fn correlation_id(mut self, id: impl Display) -> Self {
        self.envelope["correlationId"] = id.to_string().into();
        self
    }

    /// Sets the causation id.
    pub fn causation_id(mut self, id: impl Display) -> Self {
        self.envelope["causationId"] = id.to_string().into();
        self
    }

    /// Sets the tenant.
    pub fn tenant_id(mut self, id: impl Display) -> Self {
        self.envelope["tenantId"] = id.to_string().into();
        self
    }

    /// Sets the aggregate's type and id. The defaults are `test` and `1`.
    pub fn aggregate(mut self, aggregate_type: &str, id: impl Display) -> Self {
        self.envelope["aggregate"]["type"] = aggregate_type.into();
        self.envelope["aggregate"]["id"] = id.to_string().into();
        self
    }

    /// Sets the aggregate's version. The default is 1.
    pub fn sequence(mut self, sequence: i64) -> Self {
        self.envelope["aggregate"]["sequence"] = sequence.into();
        self
    }

    /// Sets when the event occurred.
    /// The default is the start of the year 2000, so that equal builders give equal content.
    pub fn occurred_at(mut self, time: impl Into<SystemTime>) -> Self {
        let form = format_description!(
            "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"
        );
        self.envelope["occurredAt"] = OffsetDateTime::from(time.into()).format(form).ok().into();
        self
    }

    /// Adds a Kafka header, such as `traceparent`.
    pub fn header(mut self, name: &str, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    /// Creates the event.
    ///
    /// # Errors
    /// The payload does not match its contract, or the metadata is invalid.
    pub fn build(mut self) -> Result<Received<E>, Findings> {
        self.validation.clone()?;
        if self.envelope["correlationId"].is_null() {
            self.envelope["correlationId"] = self.envelope["eventId"].clone();
        }

        let record =
            self.record().map_err(|error| format!("cannot serialize the payload: {error}"))?;

        // This reader accepts every contract without a schema check, so it checks only metadata.
        let no_size_limit = usize::MAX;
        let mut subscription = Subscription::new(no_size_limit);
        subscription.add_unchecked(Subscription::ANY);
        match subscription.read(record) {
            Reading::Event(event) => Ok(Received { payload: self.payload, event }),
            Reading::Unreadable(_, failure) => Err(failure.to_string().into()),
            Reading::NotSubscribed(_) => unreachable!("the subscription accepts every contract"),
        }
    }

    /// The event as a consumer's record. A `Record` has fields for only the known headers, so all
    /// of them are packed into its value together with the document, as a `Captured`.
    fn record(&self) -> serde_json::Result<Record> {
        let document = serde_json::to_vec(&Document {
            envelope: &self.envelope,
            payload: &to_raw_value(&self.payload)?,
        })?;

        let captured = Captured {
            sha256: envelope_sha256(&document),
            offset: 0,
            timestamp: 0,
            headers: self
                .headers
                .iter()
                .map(|(name, value)| (name.as_bytes(), Some(&value[..])))
                .collect(),
            value: Some(&document),
            content: Content::Envelope(&document),
        };
        let text = |name| Some(String::from_utf8_lossy(captured.header(name)?).into_owned());

        Ok(Record {
            topic: "test".into(),
            partition: 0,
            offset: 0,
            key: self.envelope["aggregate"]["id"].as_str().map(Into::into),
            headers: Headers {
                traceparent: text("traceparent"),
                tracestate: text("tracestate"),
                ..Headers::default()
            },
            value: captured.pack(),
            timestamp: None,
        })
    }
}
