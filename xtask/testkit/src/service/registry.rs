//! Schemas in each registry format, and Confluent's Python serializers for them.

use super::app::TestApp;
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

pub const FORMATS: [&str; 3] = ["avro", "json-schema", "protobuf"];

/// Writes the schema of `shop.Order`, and returns the file's name. Version 1 has `item`, and
/// version 2 adds an optional `count`.
pub fn write_schema(app: &TestApp, format: &str, version: u32) -> String {
    let (ending, text, count) = match format {
        "avro" => (
            "avsc",
            r#"{"type": "record", "name": "Order", "namespace": "shop", "fields": [{"name": "item", "type": "string"}COUNT]}"#,
            r#", {"name": "count", "type": "int", "default": 0}"#,
        ),
        "json-schema" => (
            "json",
            r#"{"$schema": "http://json-schema.org/draft-07/schema#", "title": "Order", "type": "object",
                "properties": {"item": {"type": "string"}COUNT}, "additionalProperties": false}"#,
            r#", "count": {"type": "integer"}"#,
        ),
        _ => (
            "proto",
            r#"syntax = "proto3"; package shop; message Refund { bool full = 1; } message Order { string item = 1; COUNT}"#,
            "int32 count = 2; ",
        ),
    };
    let name = format!("order{version}.{ending}");

    std::fs::write(
        app.path().join(&name),
        text.replace("COUNT", if version > 1 { count } else { "" }),
    )
    .unwrap();
    name
}

/// A request for [`convert`] that encodes a payload or, given an array of bytes, decodes a record's
/// value.
pub fn request(topic: &str, schema: &str, input: &Value) -> Value {
    let kind = if input.is_array() { "value" } else { "payload" };
    json!({ "topic": topic, "schema": schema, "message": "shop.Order", kind: input })
}

/// Runs `registry/codec.py` in the app's folder.
pub fn convert(app: &TestApp, registry: &str, requests: &[Value]) -> Vec<Value> {
    let mut command = Command::new(crate::root().join("xtask/testkit/registry/run.sh"));
    command.args(["codec.py", registry, &json!(requests).to_string()]).current_dir(app.path());
    let output = crate::wait::output(Duration::from_mins(5), &mut command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}
