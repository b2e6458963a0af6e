//! Turns a consumed record into an event: filters it, decodes it, finds its id and contract, and
//! validates its payload. Results are saved in the record's *captured* form, which packs them with
//! the original headers and value. *Foreign* content is another producer's payload, which has no
//! envelope.
//!
//! Invariant: the record's original bytes and its hash never change, and a prepared record needs no
//! registry again.

use crate::capture::{ENCODED_PAYLOAD, capture, is_envelope, rebuild};
use crate::envelope::decode_with_payload;
use crate::external::{self, NOT_JSON, union_branch, unreadable};
use crate::foreign::{aggregate_id, decoded_key};
use crate::forwarding::adopt_trace_context;
use crate::{Event, Subscription, apicurio};
use application_core::inbox::consume::Reading;
use application_core::inbox::ports::{Headers, Received, Record};
use application_core::wire::{
    Captured, Content, DECODED_KEY_HEADER, DecodeError, Decoder, SCHEMA_TYPE_HEADER, SchemaId,
    TWIN_HASH_HEADER, UNION_HEADER, key_text,
};
use domain_core::inbox::{Trouble, TroubleClass};
use serde_json::Value;
use shared_contract::header;
use shared_contract::json::{self, MAXIMUM_DEPTH};
use std::sync::Arc;

/// Whether a record can be read now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Preparation {
    /// [`Subscription::read`] has its final result.
    Ready,
    /// The record is ready, and the subscription's id rule has just given it its id.
    IdentifiedByRule,
    /// Its schema is being fetched.
    Loading,
    /// Its schema is needed, and the registry is unavailable for this reason.
    Unavailable(String),
}

impl Subscription {
    /// Decodes and identifies a record in place, unless it has to wait for its schema.
    pub fn prepare(&self, record: &mut Record) -> Preparation {
        match self.resolve(record) {
            Ok(preparation) => preparation.unwrap_or(Preparation::Ready),
            Err(DecodeError::Loading) => Preparation::Loading,
            Err(DecodeError::Unavailable(reason)) => Preparation::Unavailable(reason),
            Err(_) => Preparation::Ready,
        }
    }

    /// Reads a record. It does not wait for a schema registry.
    pub fn read(&self, mut record: Record) -> Reading {
        let routed = match self.resolve(&mut record) {
            Ok(Some(_)) => self.route(&mut record),
            Ok(None) => Ok(None),
            Err(error) => Err(unreadable(error)),
        };

        match routed {
            Ok(None) => Reading::NotSubscribed(record),
            Ok(Some(event)) => {
                adopt_trace_context(&mut record);
                Reading::Event(Arc::new(event(record)))
            }
            Err(failure) => Reading::Unreadable(record, failure),
        }
    }

    /// The event type that a record's producer gave it, or else the contract that it maps to.
    pub fn type_name(&self, record: &Record) -> Option<String> {
        let foreign =
            record.captured().and_then(|captured| match self.mapping.type_of(&captured) {
                Some(name) => Some(String::from_utf8_lossy(&name).into_owned()),
                None if record.headers.contract_id.is_some() => None,
                None => {
                    let is_tombstone = false;
                    let (id, _) = self.mapping.contract_of(&captured, is_tombstone).ok()??;
                    Some(id.to_string())
                }
            });
        foreign.or_else(|| record.headers.contract_id.clone())
    }

    /// Gives a record its final content and id, or returns `None` if its type is filtered out.
    /// Repeating it changes nothing.
    fn resolve(&self, record: &mut Record) -> Result<Option<Preparation>, DecodeError> {
        // Releases up to 0.1.5 held some records of other producers without packing them.
        if !Captured::is_packed(&record.value) && !is_envelope(record) && !record.value.is_empty() {
            *record = capture(record.clone(), Vec::new(), false);
            if let Some(id) = record.headers.id.clone() {
                add_header(record, header::ID, id.as_bytes());
            }
        }

        // The filter may need the type. An error other than a wait is reported after the filter.
        if self.mapping.reads_schema_type
            && let Err(wait @ (DecodeError::Loading | DecodeError::Unavailable(_))) =
                self.look_up_type(record)
        {
            return Err(wait);
        }
        if record.captured().is_some_and(|captured| self.filters_out(&captured)) {
            return Ok(None);
        }

        // The key comes first, so that erasure also finds a record that is held for its value.
        self.decode_key(record)?;
        self.check_size(record)?;
        self.look_up_type(record)?;
        self.resolve_content(record).map(Some)
    }

    /// Whether another producer's record has a type that the subscription does not take, whatever
    /// its content.
    fn filters_out(&self, captured: &Captured<'_>) -> bool {
        let is_unwanted = |is_tombstone| {
            let target = self.mapping.contract_of(captured, is_tombstone);
            target.is_ok_and(|target| target.is_none_or(|(id, _)| !self.accepts(id.as_str())))
        };
        let is_tombstone = || external::payload(captured).is_ok_and(|payload| payload.is_empty());
        let is_unwanted_with_value = || is_unwanted(false);
        let is_unwanted_as_tombstone = || is_unwanted(true);
        !matches!(captured.content, Content::Envelope(_))
            && is_unwanted_with_value()
            && (is_unwanted_as_tombstone() || !is_tombstone())
            && rebuild(captured, captured.value).is_none()
    }

    /// Looks up the type name of a record that has a registry schema id, and saves it in a captured
    /// header.
    fn look_up_type(&self, record: &mut Record) -> Result<(), DecodeError> {
        let Some(captured) =
            record.captured().filter(|captured| captured.header(SCHEMA_TYPE_HEADER).is_none())
        else {
            return Ok(());
        };

        // A record that an earlier release decoded needs the registry again only if its type
        // changes the result.
        let is_needed = self.mapping.reads_schema_type
            || self.mapping.unwraps_unions
            || self.mapping.ignores_id_header
            || record.headers.id.is_none();

        let framed = match captured.content {
            Content::Foreign(_) if is_needed && self.decoder.is_some() => {
                SchemaId::split(&captured)
            }
            _ => self.body_to_decode(record, &captured),
        };
        let Some((id, body)) = framed else {
            return Ok(());
        };

        let found = self
            .decoder()
            .and_then(|decoder| {
                decoder.record_type(source_topic(record, &captured), id, &body.concat())
            })
            .map_err(|error| explain_value(error, &captured))?;
        add_header(record, SCHEMA_TYPE_HEADER, found.name.as_bytes());
        if found.is_wrapped {
            add_header(record, UNION_HEADER, b"");
        }
        Ok(())
    }

    /// Decodes the value into an envelope or a foreign payload, and gives a foreign one its event
    /// id. An id from the subscription's rule comes with a *twin hash*, which tells apart different
    /// records that get the same id.
    fn resolve_content(&self, record: &mut Record) -> Result<Preparation, DecodeError> {
        let Some(mut captured) = Captured::unpack(&record.value) else {
            return Ok(Preparation::Ready);
        };

        let malformed = |reason: &str| DecodeError::Unreadable(reason.to_owned());
        let stored = captured.content;
        let decoded_json = self.decode(record, &captured)?;

        // Choose the content. It borrows from whichever of these strings gets a value.
        let (envelope, payload, data);
        captured.content = match (&decoded_json, stored) {
            (Some(json), _) => {
                // An outbox's event was appended without its union's wrapper.
                let appended = union_branch(&captured, json).unwrap_or(json);
                match rebuild(&captured, Some(appended.as_bytes())) {
                    Some(rebuilt) => {
                        envelope = rebuilt.map_err(DecodeError::Unreadable)?;
                        Content::Envelope(envelope.as_bytes())
                    }
                    None => Content::Foreign(json.as_bytes()),
                }
            }
            (None, Content::Malformed(reason)) if rebuild(&captured, captured.value).is_some() => {
                return Err(malformed(reason));
            }
            (None, Content::Envelope(_)) => stored,
            (None, Content::Foreign(_)) if !self.mapping.unwraps_data(&captured) => stored,
            (None, _) => {
                payload = external::payload(&captured).map_err(|reason| match reason {
                    NOT_JSON => explain_value(malformed(reason), &captured),
                    _ => malformed(reason),
                })?;
                Content::Foreign(payload.as_bytes())
            }
        };

        // A structured `CloudEvent` behind a schema id has its `data` as the payload.
        if matches!(captured.content, Content::Foreign(_))
            && let Some(found) =
                self.mapping.framed_cloud_event(&captured).map(|event| external::payload(&event))
        {
            data = found.map_err(malformed)?;
            captured.content = Content::Foreign(data.as_bytes());
        }

        // Identify a foreign payload, unless it has an id that still applies.
        let is_changed = captured.content != stored;
        let mut is_by_rule = false;
        if let Content::Foreign(payload) = captured.content
            && (is_changed || record.headers.id.is_none() || self.mapping.ignores_id_header)
        {
            let payload = String::from_utf8_lossy(payload);
            (record.headers.id, is_by_rule) = self.mapping.identify(record, &captured, &payload);
        }

        // Save the results in the record.
        let lacks_twin_hash = is_by_rule && captured.header(TWIN_HASH_HEADER).is_none();
        let twin_hash =
            lacks_twin_hash.then(|| self.mapping.twin_hash(record, &captured)).flatten();
        if is_changed {
            record.value = captured.pack();
        }
        if let Some(hash) = twin_hash {
            add_header(record, TWIN_HASH_HEADER, &hash);
        }
        Ok(if is_by_rule { Preparation::IdentifiedByRule } else { Preparation::Ready })
    }

    fn check_size(&self, record: &Record) -> Result<(), DecodeError> {
        let bytes = record
            .captured()
            .map_or(record.value.len(), |captured| captured.value.map_or(0, <[u8]>::len));
        if bytes > self.max_bytes {
            Err(DecodeError::Unreadable(format!(
                "the record has {bytes} bytes, which exceeds the consumer's limit of {}",
                self.max_bytes
            )))
        } else {
            Ok(())
        }
    }

    /// The schema id and body of a record that is still encoded.
    /// Events of other contracts stay encoded.
    fn body_to_decode<'a>(
        &self,
        record: &Record,
        captured: &Captured<'a>,
    ) -> Option<(SchemaId, [&'a [u8]; 2])> {
        let contract = record.headers.contract_id.as_deref();
        let is_unwanted = matches!(captured.content, Content::Envelope(_))
            && contract.is_some_and(|contract| !self.accepts(contract));
        encoded_body(captured).filter(|_| !is_unwanted)
    }

    /// The JSON of a record that is still in a schema registry's framing.
    fn decode(
        &self,
        record: &Record,
        captured: &Captured<'_>,
    ) -> Result<Option<String>, DecodeError> {
        let Some((id, body)) = self.body_to_decode(record, captured) else {
            return Ok(None);
        };

        let topic = source_topic(record, captured);
        let json = self
            .decoder()?
            .decode(topic, id, &body.concat())
            .map_err(|error| explain_value(error, captured))?;
        if json.trim_start().starts_with('{') {
            Ok(Some(json))
        } else {
            Err(DecodeError::Unreadable("the record's decoded value is not an object".to_owned()))
        }
    }

    /// Stores the aggregate id of another producer's record whose key is in a schema registry's
    /// framing.
    fn decode_key(&self, record: &mut Record) -> Result<(), DecodeError> {
        let Some(key) = record.key.as_deref().filter(|_| self.mapping.decodes_keys) else {
            return Ok(());
        };
        let Some(mut captured) = record.captured().filter(|captured| {
            !matches!(captured.content, Content::Envelope(_)) && decoded_key(captured).is_none()
        }) else {
            return Ok(());
        };
        let Some((id, body)) = SchemaId::split_key(&captured, key) else {
            return Ok(());
        };

        let in_key = |reason| DecodeError::Unreadable(format!("cannot decode the key: {reason}"));
        let topic = source_topic(record, &captured);
        let json = match self.decoder()?.decode_key(topic, id, &body.concat()) {
            Err(DecodeError::Unreadable(reason)) => {
                Err(apicurio::explain(in_key(reason), &captured, "key", key))
            }
            other => other,
        }?;

        let id =
            aggregate_id(&key_text(json.as_bytes())).map_err(|error| in_key(error.to_string()))?;
        let header = (DECODED_KEY_HEADER.as_bytes(), Some(id.as_str().as_bytes()));
        captured.headers.push(header);
        record.value = captured.pack();
        Ok(())
    }

    fn decoder(&self) -> Result<&dyn Decoder, DecodeError> {
        let reason = "the record has a schema id; set registry.url, and retry it";
        let decoder = self.decoder.as_deref();
        decoder.ok_or_else(|| DecodeError::Unreadable(reason.to_owned()))
    }

    /// Finds a resolved record's contract and validates it. Returns `None` if the subscription
    /// filters it out, and otherwise a function that combines the event with its record.
    fn route(
        &self,
        record: &mut Record,
    ) -> Result<Option<impl FnOnce(Record) -> Received + use<>>, Trouble> {
        let envelope = |bytes| {
            let (event, payload) = decode_with_payload(bytes).map_err(unreadable)?;
            Ok::<_, Trouble>((event, Some(payload)))
        };

        let (event, payload) = match Captured::unpack(&record.value) {
            None => envelope(&record.value)?,
            Some(captured) if encoded_body(&captured).is_some() => return Ok(None),
            Some(captured) => match captured.content {
                Content::Envelope(bytes) => envelope(bytes)?,
                Content::Malformed(reason) => return Err(unreadable(reason)),
                Content::Foreign(payload) => {
                    let target = self.mapping.contract_of(&captured, payload.is_empty());
                    // Operators select held records by these headers.
                    // A held record's earlier mapping is replaced.
                    let known = target.as_ref().ok().copied().flatten();
                    record.headers.contract_id = known.map(|(id, _)| id.to_string());
                    record.headers.payload_version = known.map(|(_, version)| version.to_string());
                    let Some(target) = target.transpose() else {
                        return Ok(None);
                    };

                    let mut payload = std::str::from_utf8(payload).map_err(unreadable)?;
                    if self.mapping.unwraps_unions {
                        payload = union_branch(&captured, payload).unwrap_or(payload);
                    }
                    (self.mapping.event(record, &captured, target, payload)?, None)
                }
            },
        };
        check_headers(&record.headers, &event)?;

        if !self.accepts(event.contract_id.as_str()) {
            return Ok(None);
        }
        self.validate(&event, payload)?;

        // The payload is a slice of the record's value. Its range outlives that borrow.
        let start = event.payload.as_ptr().addr() - record.value.as_ptr().addr();
        let payload = start..start + event.payload.len();
        let sha256 = *Record::sha256_of(&record.value).as_bytes();

        let Event {
            event_id,
            contract_id,
            payload_version,
            aggregate,
            order,
            occurred_at,
            correlation_id,
            causation_id,
            tenant_id,
            ..
        } = event;

        Ok(Some(move |record| Received {
            record,
            envelope_sha256: sha256,
            event_id,
            contract_id,
            payload_version,
            aggregate,
            order,
            occurred_at,
            correlation_id,
            causation_id,
            tenant_id,
            payload,
        }))
    }

    /// Checks a payload against its schema.
    /// Another producer's payload must be strict JSON only if it has a schema.
    fn validate(&self, event: &Event<'_>, parsed: Option<Value>) -> Result<(), Trouble> {
        let contract = event.contract_id.as_str();
        let version = event.payload_version.value();
        let Some(versions) = self.versions(contract).filter(|all| !all.is_empty()) else {
            return Ok(());
        };
        let Some(check) = versions.get(&version) else {
            let known: Vec<_> = versions.keys().map(ToString::to_string).collect();
            let known = known.join(", ");
            let reason = format!(
                "the consumer has no handler for {contract} version {version}; it supports these versions: {known}"
            );
            return Err(Trouble::new(TroubleClass::UnknownContract, reason));
        };

        let payload = match (parsed, event.payload) {
            (Some(payload), _) => payload,
            (None, "") => Value::Object(serde_json::Map::new()),
            (None, text) => json::read(text.as_bytes(), MAXIMUM_DEPTH)
                .map_err(|error| unreadable(format!("the payload is {error}")))?,
        };
        check(&payload)
            .map_err(|findings| Trouble::new(TroubleClass::InvalidPayload, findings.to_string()))
    }
}

/// Adds a header to a captured record. It goes first, because erasure expects the decoded key last.
fn add_header(record: &mut Record, name: &str, value: &[u8]) {
    if let Some(mut captured) = record.captured() {
        captured.headers.insert(0, (name.as_bytes(), Some(value)));
        record.value = captured.pack();
    }
}

fn explain_value(error: DecodeError, captured: &Captured<'_>) -> DecodeError {
    apicurio::explain(error, captured, "value", captured.value.unwrap_or_default())
}

/// The topic that a record's schema ids belong to.
/// For a dead letter, it is the topic that the record came from.
fn source_topic<'a>(record: &'a Record, captured: &Captured<'a>) -> &'a str {
    let source = captured.header(header::DEAD_LETTER_SOURCE);
    let source = source.and_then(|source| std::str::from_utf8(source).ok()?.split('/').next());
    source.unwrap_or(&record.topic)
}

/// The schema id and body of a record whose content still lacks its payload.
fn encoded_body<'a>(captured: &Captured<'a>) -> Option<(SchemaId, [&'a [u8]; 2])> {
    let lacks_payload = match captured.content {
        Content::Envelope(envelope) => {
            envelope.strip_suffix(b"}").is_some_and(|rest| rest.ends_with(ENCODED_PAYLOAD))
        }
        Content::Malformed(_) => true,
        Content::Foreign(_) => false,
    };
    lacks_payload.then(|| SchemaId::split(captured))?
}

/// The envelope is the authority, so a header that contradicts it makes the record unreadable.
fn check_headers(headers: &Headers, event: &Event<'_>) -> Result<(), Trouble> {
    let version = event.payload_version.to_string();
    for (name, header, expected) in [
        ("id", &headers.id, event.event_id.as_str()),
        ("contract-id", &headers.contract_id, event.contract_id.as_str()),
        ("payload-version", &headers.payload_version, &version),
    ] {
        if header.as_deref().is_some_and(|header| header != expected) {
            let reason = format!("the record's `{name}` header does not match its envelope");
            return Err(unreadable(reason));
        }
    }
    Ok(())
}
