//! Parses and validates a session request: one CloudEvent, within the limits of DASP, the draft
//! session protocol.
//!
//! Invariant: ambiguous JSON is rejected before schema validation.
//! Every other error is reported under the request's id.

use domain_core::identity::CommandId;
use serde::Deserialize;
use serde_json::Value;
use sessions_core::{Refusal, payload};
use shared_contract::findings::Findings;
use shared_contract::json;
use shared_contract::schema::Schema;
use std::sync::LazyLock;

/// Bytes of one message.
pub(crate) const MESSAGE_BYTES: usize = 1024 * 1024;
/// Nesting levels of a command's input, and of the message and its data around it.
const MAX_DEPTH: usize = payload::MAX_DEPTH + 2;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::compile(include_str!("request.schema.json")).expect("the schema is ours")
});

/// A request that can be answered, if only with an error.
pub(super) struct Received {
    pub(super) id: String,
    /// The source of the host that the request is meant for.
    pub(super) expected_source: Option<String>,
    pub(super) operation: Result<Operation, Refusal>,
}

/// The requested operation, named as in the DASP draft.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(tag = "type", content = "data")]
pub(super) enum Operation {
    #[serde(rename = "dasp.v1.session.open")]
    Open { session_id: String, actor_id: String, profile: ProfileName },
    #[serde(rename = "dasp.v1.command")]
    Command { session_id: String, command_id: String, name: String, input: Value },
    #[serde(rename = "dasp.v1.view.read")]
    View { session_id: String },
    #[serde(rename = "dasp.v1.updates.read")]
    Updates { session_id: String, after: i64, limit: u32 },
    #[serde(rename = "dasp.v1.outcome.read")]
    Outcome { session_id: String, command_id: String },
}

impl Operation {
    pub(super) fn session_id(&self) -> &str {
        match self {
            Self::Open { session_id, .. }
            | Self::Command { session_id, .. }
            | Self::View { session_id }
            | Self::Updates { session_id, .. }
            | Self::Outcome { session_id, .. } => session_id,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(super) struct ProfileName {
    pub(super) id: String,
    pub(super) version: String,
}

/// Parses a message.
///
/// # Errors
/// The message has no usable id to reply to.
pub(super) fn read(message: &[u8]) -> Result<Received, Findings> {
    let value = json::read(message, json::MAXIMUM_DEPTH)
        .map_err(|error| Findings::from(format!("message: invalid JSON: {error}")))?;
    let id = value["requestid"].as_str();

    // Request ids have the grammar of command ids.
    // A reply that repeated any other would itself be invalid.
    let id = id.filter(|id| CommandId::parse(*id).is_ok()).ok_or_else(|| {
        Findings::from(
            "/requestid: must be a string of 1 to 128 characters from A-Z a-z 0-9 . _ : -"
                .to_owned(),
        )
    })?;

    Ok(Received {
        id: id.to_owned(),
        expected_source: value["expectedsource"].as_str().map(str::to_owned),
        operation: parse_operation(value),
    })
}

/// Checks the protocol version, the size and number limits, the schema and the CloudEvents rules,
/// in that order, and then deserializes the operation.
fn parse_operation(message: Value) -> Result<Operation, Refusal> {
    let kind = message["type"].as_str();
    if kind.is_some_and(|kind| !kind.starts_with("dasp.v1.")) {
        return Err(Refusal::UnsupportedVersion);
    }
    let invalid = |findings: Findings| Refusal::InvalidMessage(findings.to_string());
    let violations = Findings(payload::violations(&message, MAX_DEPTH));
    // `or` succeeds if the list of violations is empty.
    violations.or(()).map_err(invalid)?;
    SCHEMA.check(&message).map_err(invalid)?;
    check_attributes(&message).map_err(|rule| Refusal::InvalidMessage(rule.to_owned()))?;
    serde_json::from_value(message).map_err(|error| Refusal::InvalidMessage(error.to_string()))
}

/// The envelope rules that the schema does not express.
fn check_attributes(message: &Value) -> Result<(), &'static str> {
    let subject = message.get("subject");
    if subject.is_some_and(|subject| *subject != message["data"]["session_id"]) {
        return Err("/subject: must equal /data/session_id, or be omitted");
    }

    let forbidden = |character: char| character.is_control() || is_noncharacter(character);
    let mut attributes = message.as_object().into_iter().flatten();
    if attributes.any(|(_, value)| value.as_str().is_some_and(|text| text.contains(forbidden))) {
        return Err(
            "CloudEvents attributes must not contain control characters or Unicode noncharacters",
        );
    }
    Ok(())
}

/// Unicode's noncharacters are U+FDD0 to U+FDEF, and the last two code points of each plane.
fn is_noncharacter(character: char) -> bool {
    let in_plane = u32::from(character) % 0x1_0000;
    ('\u{fdd0}'..='\u{fdef}').contains(&character) || in_plane >= 0xfffe
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use sessions_core::Session;

    fn message(data: &Value) -> Value {
        json!({
            "specversion": "1.0", "id": "1", "source": "urn:test", "type": "dasp.v1.command",
            "datacontenttype": "application/json", "requestid": "r1", "data": data,
        })
    }

    fn command(input: &Value) -> Value {
        message(&json!({ "session_id": "s", "command_id": "c", "name": "print", "input": input }))
    }

    fn refusal(message: &Value) -> Refusal {
        let Received { id, operation, .. } =
            read(message.to_string().as_bytes()).expect("it has an id");
        assert_eq!(id, "r1");
        operation.expect_err("it is refused")
    }

    #[test]
    fn keeps_a_commands_input_unchanged() {
        let input = json!({ "b": [null, "", {}], "a": Session::LARGEST });
        let mut request = command(&input);
        request["traceparent"] = json!("00-1");
        let Received { operation, .. } =
            read(request.to_string().as_bytes()).expect("it has an id");
        assert!(
            matches!(operation, Ok(Operation::Command { input: parsed, .. }) if parsed == input)
        );
    }

    #[test]
    fn rejects_oversized_values_and_unsafe_numbers() {
        // The limits are 16 levels, 1,024 items and 65,536 bytes. `deep` has exactly 16 levels.
        let deep = (1..16).fold(json!({}), |inner, _| json!({ "a": inner }));
        assert!(parse_operation(command(&deep)).is_ok());
        let members: Vec<_> = (0..1_025).collect();

        for (input, part) in [
            (json!({ "a": 1.5 }), "/data/input/…: a number must be an integer"),
            (json!({ "a": 1.0 }), "a number must be an integer"),
            (json!({ "a": Session::LARGEST + 1 }), "a number must be an integer"),
            (json!({ "a": members }), "1,024 items"),
            (json!({ "a": "x".repeat(65_537) }), "65,536 bytes"),
            (json!({ "x".repeat(65_537): 1 }), "a key must have"),
            (json!({ "a": deep }), "16 levels"),
            (json!([]), "/data/input"),
        ] {
            let refusal = refusal(&command(&input));
            assert_eq!(refusal.code(), "invalid_message");
            assert!(refusal.to_string().contains(part), "{part}: {refusal}");
        }
    }

    #[test]
    fn enforces_the_envelope_rules() {
        let with = |name: &str, value: Value| {
            let mut message = command(&json!({}));
            message[name] = value;
            parse_operation(message).map(drop).map_err(|refusal| refusal.code())
        };

        for (name, valid, invalid) in [
            ("subject", json!("s"), json!("another")),
            ("id", json!("ä 1"), json!("a\nb")),
            ("id", json!("1"), json!("")),
            ("source", json!("urn:a"), json!("/relative")),
            ("time", json!("2026-01-02T03:04:05Z"), json!("yesterday")),
            ("dataschema", json!("urn:a"), json!("a b")),
            ("datacontenttype", json!("application/json"), json!("text/json")),
            ("priority", json!(i32::MAX), json!(i64::from(i32::MAX) + 1)),
            ("priority", json!(i32::MIN), json!(i64::from(i32::MIN) - 1)),
            ("label", json!(true), json!({})),
            ("label", json!("\u{fffd}"), json!("\u{1ffff}")),
        ] {
            assert_eq!(with(name, valid), Ok(()), "{name}");
            assert_eq!(with(name, invalid), Err("invalid_message"), "{name}");
        }

        // Binary data is not supported, and an attribute's name must be lowercase.
        for name in ["data_base64", "Label"] {
            assert_eq!(with(name, json!("e30=")), Err("invalid_message"), "{name}");
        }
    }

    #[test]
    fn reports_all_errors_without_echoing_values() {
        let mut wrong = command(&json!({}));
        wrong["specversion"] = json!("0.3");
        wrong["data"]["session_id"] = json!("hunter 2");
        wrong["data"]["extra"] = json!(1);

        let error = refusal(&wrong).to_string();
        for part in ["/specversion", "/data/session_id", "/data"] {
            assert!(error.contains(part), "{part}: {error}");
        }
        assert!(!error.contains("hunter"), "{error}");

        wrong["type"] = json!("dasp.v2.command");
        assert_eq!(refusal(&wrong).code(), "unsupported_version");

        // These have no usable request id, so they cannot be answered at all.
        for text in [
            "",
            "{\"requestid\":\"a\",\"requestid\":\"a\"}",
            "{\"requestid\":1}",
            "{\"requestid\":\"a b\"}",
            "[]",
        ] {
            assert!(read(text.as_bytes()).is_err(), "{text}");
        }
    }
}
