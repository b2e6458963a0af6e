//! Parses the payload of an outbox event in the `record` format: a JSON object that gives the key,
//! value, headers and timestamp of the Kafka record to send. Its optional `encoding` names the
//! Kafka Connect converter whose output the value must match.
//!
//! Invariant: nothing is added to the record, and an error never quotes the payload.

use super::encoding::value_bytes;
use super::{RenderError, WireRecord};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Reads `{"key", "value", "headers", "timestamp", "encoding"}`. An absent member counts as null.
pub(crate) fn parse(payload: &str) -> Result<WireRecord, RenderError> {
    let mut members: Map<String, Value> = serde_json::from_str(payload).map_err(|_| {
        RenderError::Format("the payload of a `record` event must be a JSON object")
    })?;
    let key: Option<String> = take_member(&mut members, "key", "a string or null")?;
    let value = take_member(&mut members, "value", "a string or null")?;
    let headers = take_member(&mut members, "headers", "an array of [name, string or null] pairs")?;
    let timestamp: Option<i64> = take_member(&mut members, "timestamp", TIMESTAMP_RULE)?;
    if timestamp.is_some_and(i64::is_negative) {
        return Err(RenderError::at("/timestamp", format!("must be {TIMESTAMP_RULE}")));
    }

    let encoding: Option<Value> = take_member(&mut members, "encoding", "an object")?;
    if !members.is_empty() {
        return Err(RenderError::Format(
            "the payload of a `record` event may have only the members key, value, \
             headers, timestamp and encoding",
        ));
    }

    Ok(WireRecord {
        key: key.map(String::into_bytes),
        value: value_bytes(value, encoding.as_ref())?,
        headers: headers.unwrap_or_default(),
        timestamp,
    })
}

const TIMESTAMP_RULE: &str = "a non-negative number of milliseconds since the Unix epoch";

/// Removes and deserializes a member. `rule` describes a valid value, for the error message.
fn take_member<T: DeserializeOwned>(
    members: &mut Map<String, Value>,
    name: &str,
    rule: &str,
) -> Result<Option<T>, RenderError> {
    serde_json::from_value(members.remove(name).unwrap_or_default())
        .map_err(|_| RenderError::at(format!("/{name}"), format!("must be {rule}")))
}
