//! The consumers' strict envelope parser. It accepts any formatting, but nothing ambiguous.
//!
//! Invariant: an accepted envelope satisfies the envelope schema and the limits that a schema
//! cannot express. Errors name every invalid member, but never its value.

use crate::Findings;
use domain_core::identity::{
    AggregateId, AggregateIdentity, AggregateOrder, AggregateSequence, AggregateType, CausationId,
    ContractId, CorrelationId, EventId, EventIndex, LogicalDestinationId, PayloadVersion, TenantId,
};
use domain_core::instant::OccurredAt;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use shared_contract::json::{self, MAXIMUM_DEPTH};
use std::fmt::Display;
use time::PrimitiveDateTime;
use time::macros::format_description;

/// An event as a consumer receives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event<'a> {
    /// The event id.
    pub event_id: EventId,
    /// The contract's name.
    pub contract_id: ContractId,
    /// The version of its payload.
    pub payload_version: PayloadVersion,
    /// The logical destination.
    pub destination: LogicalDestinationId,
    /// The aggregate that the event belongs to.
    pub aggregate: AggregateIdentity,
    /// The event's position among that aggregate's events.
    pub order: AggregateOrder,
    /// When it happened.
    pub occurred_at: OccurredAt,
    /// Groups the events of one workflow.
    pub correlation_id: CorrelationId,
    /// The id of the event or command that caused it.
    pub causation_id: Option<CausationId>,
    /// The tenant, if any.
    pub tenant_id: Option<TenantId>,
    /// The payload's original text.
    pub payload: &'a str,
}

/// Parses one envelope.
///
/// # Errors
/// Lists every problem.
pub fn decode(document: &[u8]) -> Result<Event<'_>, Findings> {
    decode_with_payload(document).map(|(event, _)| event)
}

/// Like [`decode`], and also returns the parsed payload for schema validation.
pub(crate) fn decode_with_payload(document: &[u8]) -> Result<(Event<'_>, Value), Findings> {
    #[derive(Deserialize)]
    struct Split<'a> {
        #[serde(borrow)]
        payload: &'a RawValue,
    }

    let refused = |error: json::Error| Findings::from(format!("the envelope is {error}"));
    // The envelope adds one level of nesting to its payload.
    let Value::Object(members) = json::read(document, MAXIMUM_DEPTH + 1).map_err(refused)? else {
        return Err("the envelope is not a JSON object".to_owned().into());
    };
    if !members.get("payload").is_some_and(Value::is_object) {
        return Err("/payload: is required and must be an object".to_owned().into());
    }
    let payload = serde_json::from_slice::<Split<'_>>(document)
        .map_err(json::Error::Invalid)
        .map_err(refused)?
        .payload
        .get();

    let mut envelope = Members::new("", members);
    envelope.number("envelopeVersion", |version| {
        (version == 1).then_some(()).ok_or("unsupported version; must be 1")
    });
    envelope.text("contentType", |kind| {
        (kind == "application/json").then_some(()).ok_or("must be application/json")
    });

    let value = envelope.unread.remove("payload").unwrap_or_default();
    let event_id = envelope.text("eventId", str::parse::<EventId>);
    let contract_id = envelope.text("contractId", str::parse::<ContractId>);
    let payload_version = envelope.number("payloadVersion", PayloadVersion::new);
    let destination = envelope.text("logicalDestination", str::parse::<LogicalDestinationId>);
    let occurred_at = envelope.text("occurredAt", instant);
    let correlation_id = envelope.text("correlationId", str::parse::<CorrelationId>);
    let causation_id = envelope.optional("causationId", str::parse::<CausationId>);
    let tenant_id = envelope.optional("tenantId", str::parse::<TenantId>);

    let mut aggregate = envelope.take_aggregate();
    let aggregate_type = aggregate.text("type", str::parse::<AggregateType>);
    let aggregate_id = aggregate.text("id", str::parse::<AggregateId>);
    let sequence = aggregate.number("sequence", AggregateSequence::new);
    let index = aggregate.number("eventIndex", EventIndex::new);

    let mut findings = envelope.into_findings();
    findings.extend(aggregate.into_findings());
    let event = || {
        Some(Event {
            event_id: event_id?,
            contract_id: contract_id?,
            payload_version: payload_version?,
            destination: destination?,
            aggregate: AggregateIdentity::new(aggregate_type?, aggregate_id?),
            order: AggregateOrder::new(sequence?, index?),
            occurred_at: occurred_at?,
            correlation_id: correlation_id?,
            causation_id,
            tenant_id,
            payload,
        })
    };

    match event() {
        Some(event) if findings.is_empty() => Ok((event, value)),
        _ => Err(Findings(findings)),
    }
}

/// Parses the only accepted timestamp format: `YYYY-MM-DDThh:mm:ss.sssZ`, in the years 0001
/// to 9999.
fn instant(text: &str) -> Result<OccurredAt, &'static str> {
    const RULE: &str = "must be a timestamp of the form YYYY-MM-DDThh:mm:ss.sssZ";
    let form =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let moment = PrimitiveDateTime::parse(text, form).map_err(|_| RULE)?.assume_utc();
    // The parser is more lenient than the format. For example, it accepts a sign.
    if text.len() != "YYYY-MM-DDThh:mm:ss.sssZ".len() || moment.year() < 1 {
        return Err(RULE);
    }
    OccurredAt::new(moment.unix_timestamp(), moment.nanosecond()).map_err(|_| RULE)
}

/// Takes an object's members one by one, and collects their problems.
struct Members {
    unread: Map<String, Value>,
    /// The object's JSON pointer.
    at: &'static str,
    findings: Vec<String>,
}

impl Members {
    fn new(at: &'static str, members: Map<String, Value>) -> Self {
        Self { unread: members, at, findings: Vec::new() }
    }

    fn reject(&mut self, name: &str, rule: impl Display) {
        self.findings.push(format!("{}/{name}: {rule}", self.at));
    }

    fn text<T, E: Display>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        match self.unread.remove(name) {
            Some(Value::String(text)) => {
                parse(&text).map_err(|error| self.reject(name, error)).ok()
            }
            _ => {
                self.reject(name, "is required and must be a string");
                None
            }
        }
    }

    fn optional<T, E: Display>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        self.unread.contains_key(name).then(|| self.text(name, parse)).flatten()
    }

    /// Rejects `1.0`, `1e2` and `-0`, which parsers in other languages may not read as integers.
    fn number<T, E: Display>(
        &mut self,
        name: &str,
        parse: impl FnOnce(i64) -> Result<T, E>,
    ) -> Option<T> {
        match self.unread.remove(name).as_ref().and_then(Value::as_i64) {
            Some(number) => parse(number).map_err(|error| self.reject(name, error)).ok(),
            None => {
                self.reject(
                    name,
                    "is required and must be an integer without a fraction or exponent",
                );
                None
            }
        }
    }

    fn take_aggregate(&mut self) -> Self {
        let name = "aggregate";
        match self.unread.remove(name) {
            Some(Value::Object(members)) => Self::new("/aggregate", members),
            _ => {
                self.reject(name, "is required and must be an object");
                Self::new("/aggregate", Map::new())
            }
        }
    }

    /// All problems, including the members that were never taken.
    fn into_findings(self) -> Vec<String> {
        const MAX_NAMES: usize = 20;
        const MAX_NAME_CHARACTERS: usize = 64;

        let Self { unread, at, mut findings } = self;
        // The names come from the record and reach logs, so they are bounded and escaped.
        findings.extend(unread.keys().take(MAX_NAMES).map(|name| {
            let name: String = name.chars().take(MAX_NAME_CHARACTERS).collect();
            format!("{at}/{}: unknown envelope field", name.escape_debug())
        }));
        findings
    }
}
