//! Writes and parses an event's *envelope*: the JSON document with its metadata and payload, in
//! one canonical layout.
//!
//! Invariant: [`Envelope::read`] accepts exactly the bytes that [`Envelope::write`] produces, so a
//! stored envelope can be compared with its row without a JSON parser. It is only for envelopes
//! that this outbox wrote; consumers accept any JSON layout.

use std::borrow::Cow;

/// An envelope's fields. Strings are borrowed verbatim, except for the aggregate id, which may need
/// JSON escapes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// The event id.
    pub event_id: &'a str,
    /// The contract's name.
    pub contract_id: &'a str,
    /// The version of the contract's payload.
    pub payload_version: u32,
    /// The logical destination.
    pub destination: &'a str,
    /// The aggregate type.
    pub aggregate_type: &'a str,
    /// The aggregate's id.
    pub aggregate_id: Cow<'a, str>,
    /// The aggregate's version.
    pub sequence: i64,
    /// The event's number among those that share its sequence.
    pub index: i32,
    /// When it happened: UTC with milliseconds, `2026-07-28T05:10:30.123Z`.
    pub occurred_at: &'a str,
    /// Groups the events of one workflow.
    pub correlation_id: &'a str,
    /// The id of the command or event that caused this event.
    pub causation_id: Option<&'a str>,
    /// The tenant, in a multi-tenant deployment.
    pub tenant_id: Option<&'a str>,
    /// The payload, exactly as its writer serialized it.
    pub payload: &'a str,
}

/// The document is not one that this outbox wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the envelope deviates from the canonical format at byte {0}")]
pub struct LayoutError(pub usize);

impl<'a> Envelope<'a> {
    /// Serializes the envelope.
    pub fn write(&self) -> String {
        let optional = |name: &str, value: Option<&str>| {
            value.map_or_else(String::new, |value| format!(r#","{name}":"{value}""#))
        };

        format!(
            concat!(
                r#"{{"envelopeVersion":1,"eventId":"{}","contractId":"{}","payloadVersion":{},"#,
                r#""logicalDestination":"{}","aggregate":{{"type":"{}","id":"{}","sequence":{},"#,
                r#""eventIndex":{}}},"occurredAt":"{}","correlationId":"{}"{}{},"#,
                r#""contentType":"application/json","payload":{}}}"#
            ),
            self.event_id,
            self.contract_id,
            self.payload_version,
            self.destination,
            self.aggregate_type,
            escaped(&self.aggregate_id),
            self.sequence,
            self.index,
            self.occurred_at,
            self.correlation_id,
            optional("causationId", self.causation_id),
            optional("tenantId", self.tenant_id),
            self.payload,
        )
    }

    /// Extracts the contract id and payload version from an envelope that has already been
    /// validated.
    pub fn contract(document: &[u8]) -> Option<(&str, &str)> {
        let head = document.get(..HEAD_BYTES).unwrap_or(document);
        // The head may end within a character.
        let document = std::str::from_utf8(head)
            .or_else(|error| std::str::from_utf8(&head[..error.valid_up_to()]))
            .ok()?;

        let mut cursor = Cursor { document, at: 0 };
        cursor.expect(r#"{"envelopeVersion":1,"eventId":""#).ok()?;
        cursor.text().ok()?;
        cursor.expect(r#","contractId":""#).ok()?;
        let contract = cursor.text().ok()?;
        cursor.expect(r#","payloadVersion":"#).ok()?;
        let (version, _) = cursor.unread().split_once(',')?;
        Some((contract, version))
    }

    /// Parses a document that [`Self::write`] produced.
    ///
    /// # Errors
    /// [`LayoutError`] with the first byte that differs from the layout.
    pub fn read(document: &'a str) -> Result<Self, LayoutError> {
        let mut cursor = Cursor { document, at: 0 };
        cursor.expect(r#"{"envelopeVersion":1,"eventId":""#)?;
        let event_id = cursor.text()?;
        cursor.expect(r#","contractId":""#)?;
        let contract_id = cursor.text()?;
        cursor.expect(r#","payloadVersion":"#)?;
        let payload_version = cursor.number()?;
        cursor.expect(r#","logicalDestination":""#)?;
        let destination = cursor.text()?;

        cursor.expect(r#","aggregate":{"type":""#)?;
        let aggregate_type = cursor.text()?;
        cursor.expect(r#","id":""#)?;
        let aggregate_id = cursor.escaped_text()?;
        cursor.expect(r#","sequence":"#)?;
        let sequence = cursor.number()?;
        cursor.expect(r#","eventIndex":"#)?;
        let index = cursor.number()?;

        cursor.expect(r#"},"occurredAt":""#)?;
        let occurred_at = cursor.text()?;
        cursor.expect(r#","correlationId":""#)?;
        let correlation_id = cursor.text()?;
        let causation_id = cursor.optional(r#","causationId":""#)?;
        let tenant_id = cursor.optional(r#","tenantId":""#)?;

        cursor.expect(r#","contentType":"application/json","payload":"#)?;
        let payload = cursor.payload()?;

        Ok(Self {
            event_id,
            contract_id,
            payload_version,
            destination,
            aggregate_type,
            aggregate_id,
            sequence,
            index,
            occurred_at,
            correlation_id,
            causation_id,
            tenant_id,
            payload,
        })
    }
}

/// The contract id and version lie within this many bytes of the start.
const HEAD_BYTES: usize = 1_024;

/// Escapes quotes and backslashes, the only characters of an aggregate id that need it.
fn escaped(text: &str) -> Cow<'_, str> {
    if text.contains(['"', '\\']) {
        Cow::Owned(text.replace('\\', r"\\").replace('"', r#"\""#))
    } else {
        Cow::Borrowed(text)
    }
}

/// A cursor over the unread input.
struct Cursor<'a> {
    document: &'a str,
    at: usize,
}

impl<'a> Cursor<'a> {
    fn unread(&self) -> &'a str {
        &self.document[self.at..]
    }

    /// Consumes `literal` if it comes next, and returns whether it did.
    fn consume(&mut self, literal: &str) -> bool {
        let is_present = self.unread().starts_with(literal);
        if is_present {
            self.at += literal.len();
        }
        is_present
    }

    fn expect(&mut self, literal: &str) -> Result<(), LayoutError> {
        if self.consume(literal) { Ok(()) } else { Err(LayoutError(self.at)) }
    }

    /// Reads a string and consumes its closing quote.
    fn text(&mut self) -> Result<&'a str, LayoutError> {
        let end = self.unread().find('"').ok_or(LayoutError(self.at))?;
        let text = &self.unread()[..end];
        if text.contains('\\') {
            return Err(LayoutError(self.at));
        }
        self.at += end + 1;
        Ok(text)
    }

    /// Reads a string member if its opening text, `before`, comes next.
    fn optional(&mut self, before: &str) -> Result<Option<&'a str>, LayoutError> {
        if self.consume(before) { self.text().map(Some) } else { Ok(None) }
    }

    /// Like `text`, for a string that may have escaped quotes and backslashes.
    fn escaped_text(&mut self) -> Result<Cow<'a, str>, LayoutError> {
        let unread = self.unread();
        let end = unread.find(['"', '\\']).ok_or(LayoutError(self.at))?;
        if unread.as_bytes()[end] == b'"' {
            self.at += end + 1;
            return Ok(Cow::Borrowed(&unread[..end]));
        }

        let mut text = String::new();
        let mut characters = unread.char_indices();
        while let Some((offset, character)) = characters.next() {
            match character {
                '"' => {
                    self.at += offset + 1;
                    return Ok(Cow::Owned(text));
                }
                '\\' => match characters.next() {
                    Some((_, escaped @ ('"' | '\\'))) => text.push(escaped),
                    _ => return Err(LayoutError(self.at + offset)),
                },
                plain => text.push(plain),
            }
        }
        Err(LayoutError(self.at))
    }

    /// Reads a non-negative integer without leading zeros.
    fn number<N: std::str::FromStr>(&mut self) -> Result<N, LayoutError> {
        let unread = self.unread();
        let end = unread
            .find(|character: char| !character.is_ascii_digit())
            .ok_or(LayoutError(self.at))?;
        let canonical = end == 1 || !unread.starts_with('0');
        let number =
            unread[..end].parse().ok().filter(|_| canonical).ok_or(LayoutError(self.at))?;
        self.at += end;
        Ok(number)
    }

    /// The payload is everything up to the envelope's closing brace. It is not parsed.
    fn payload(&mut self) -> Result<&'a str, LayoutError> {
        match self.unread().strip_suffix('}') {
            Some(payload) if !payload.is_empty() => Ok(payload),
            _ => Err(LayoutError(self.document.len())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Envelope<'static> {
        Envelope {
            event_id: "e-1",
            contract_id: "shop.order.placed",
            payload_version: 1,
            destination: "shop-events",
            aggregate_type: "order",
            aggregate_id: Cow::Borrowed(r#"a "quoted\" one, é"#),
            sequence: 17,
            index: 0,
            occurred_at: "2026-07-28T05:10:30.123Z",
            correlation_id: "c-1",
            causation_id: Some("e-0"),
            tenant_id: None,
            payload: r#"{"total": "1.50"}"#,
        }
    }

    #[test]
    fn round_trips() {
        let mut envelope = sample();
        let document = envelope.write();
        assert_eq!(Envelope::read(&document), Ok(envelope.clone()));
        let contract = Envelope::contract(document.as_bytes());
        assert_eq!(contract, Some(("shop.order.placed", "1")));
        envelope.causation_id = None;
        envelope.tenant_id = Some("t-1");
        let document = envelope.write();
        assert_eq!(Envelope::read(&document), Ok(envelope));
    }

    #[test]
    fn rejects_another_layout_at_its_first_difference() {
        let document = sample().write();
        // The error names the start of the expected text that has the extra space.
        let spaced = document.replacen(":1,", ": 1,", 1);
        assert_eq!(Envelope::read(&spaced), Err(LayoutError(0)));

        let zeroed = document.replace(":17,", ":017,");
        assert_eq!(
            Envelope::read(&zeroed),
            Err(LayoutError(document.find("17,").expect("the sequence")))
        );

        // A document that is cut before its payload's second character is never accepted.
        let payload_start = document.find("payload\":").expect("the payload") + "payload\":".len();
        for cut in 0..document.len() {
            if let Some(head) = document.get(..cut) {
                // Truncation inside the payload can still parse. The envelope's hash detects it.
                let inside = cut > payload_start + 1;
                assert!(inside || Envelope::read(head).is_err(), "cut at {cut}");
            }
        }
    }
}
