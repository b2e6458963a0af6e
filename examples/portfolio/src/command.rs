//! Parses a line of input into a command.
//!
//! Invariant: a parsed command satisfies its event's schema. A rejection lists every error by JSON
//! pointer and rule, and quotes no values.

use crate::use_case::Action;
use countersign::{Event, Outbox};
use domain_core::hashing::Sha256Digest;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use shared_contract::findings::Findings;
use shared_contract::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// One command.
#[derive(Debug)]
pub struct Command {
    /// The line's `eventId`, or else derived from its hash, so that a repeated line has the same
    /// id.
    pub(crate) event_id: String,
    /// The line's hash.
    pub(crate) line: String,
    /// Carries the event's metadata.
    pub(crate) outbox: Outbox,
    pub(crate) action: Action,
}

/// Whether a line must have a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Required,
    Optional,
}

impl Command {
    /// Reads one line.
    ///
    /// # Errors
    /// All validation errors of the line.
    pub fn parse(line: &str) -> Result<Self, Findings> {
        let value = json::read(line.as_bytes(), json::MAXIMUM_DEPTH)
            .map_err(|error| Findings::from(format!("{error}")))?;
        let Value::Object(mut members) = value else {
            return Err(Findings::from("the line must be a JSON object".to_owned()));
        };

        // Remove the metadata from the object. The remaining members are the event's payload.
        let mut errors = Vec::new();
        let mut take_string = |name: &str, presence: Presence| match members.remove(name) {
            Some(Value::String(text)) => Some(text),
            None if presence == Presence::Optional => None,
            _ => {
                errors.push(format!("/{name}: must be a string"));
                None
            }
        };
        let kind = take_string("kind", Presence::Required);

        let occurred_at = take_string("occurredAt", Presence::Required);
        let correlation_id = take_string("correlationId", Presence::Required);
        let causation_id = take_string("causationId", Presence::Optional);
        let event_id = take_string("eventId", Presence::Optional);
        let traceparent = take_string("traceparent", Presence::Optional);

        // Collect every error instead of returning the first.
        let occurred_at = occurred_at
            .and_then(|text| parse_occurred_at(&text).map_err(|error| errors.push(error)).ok());
        let action = parse_action(kind.as_deref(), members)
            .map_err(|findings| errors.extend(findings.0))
            .ok();

        let hash = Sha256Digest::of(line.as_bytes()).to_hex();
        let event_id = event_id.unwrap_or_else(|| format!("line-{}", &hash[..32]));
        let mut outbox = Outbox::new().event_id(&event_id);
        if let Some(id) = correlation_id {
            outbox = outbox.correlation_id(id);
        }
        if let Some(id) = causation_id {
            outbox = outbox.causation_id(id);
        }

        if let Some(parent) = traceparent {
            let no_tracestate = "";
            outbox = outbox.trace(parent, no_tracestate);
        }
        if let Some(at) = occurred_at {
            outbox = outbox.occurred_at(at);
        }

        match action {
            Some(action) if errors.is_empty() => Ok(Self { event_id, line: hash, outbox, action }),
            _ => Err(Findings(errors)),
        }
    }
}

fn parse_occurred_at(text: &str) -> Result<OffsetDateTime, String> {
    OffsetDateTime::parse(text, &Rfc3339).map_err(|_| {
        "/occurredAt: must be an RFC 3339 timestamp, such as 2026-07-28T05:10:30.123Z".to_owned()
    })
}

fn parse_action(kind: Option<&str>, payload: Map<String, Value>) -> Result<Action, Findings> {
    match kind {
        Some("reserve-work-log") => parse_event(payload).map(Action::Reserve),
        Some("complete-work-log") => parse_event(payload).map(Action::Complete),
        Some("publish-poster") => parse_event(payload).map(Action::Publish),
        _ => Err(Findings::from(
            "/kind: one of reserve-work-log, complete-work-log or publish-poster is required"
                .to_owned(),
        )),
    }
}

/// Validates a payload against its contract, and deserializes it.
fn parse_event<E: Event + DeserializeOwned>(members: Map<String, Value>) -> Result<E, Findings> {
    let payload = Value::Object(members);
    E::contract().check(&payload)?;

    // JSON Schema counts `90.0` as an integer, but serde does not. The events have only integers,
    // and only at the top level.
    let members = payload.as_object().into_iter().flatten();
    let errors = members.filter(|(_, value)| value.is_f64()).map(|(name, _)| {
        format!("/{name}: must be an integer; write it without a decimal point or an exponent")
    });
    let errors = Vec::from_iter(errors);
    if !errors.is_empty() {
        return Err(Findings(errors));
    }

    serde_json::from_value(payload)
        .map_err(|_| Findings::from("the payload does not fit the event's Rust type".to_owned()))
}
