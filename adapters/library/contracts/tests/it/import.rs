//! `contracts add --schema` on the unedited output of Pydantic and zod, and reformatting of locked
//! schemas.

use contracts::command::{self, Origin, check, lock};
use contracts::{load, locked};
use serde_json::{Value, json};
use shared_contract::schema::{Schema, json_sha256};
use std::fs;
use std::path::Path;

/// Imports a version of one contract, and returns the report.
fn add(folder: &Path, version: u32, schema: impl AsRef<[u8]>) -> Result<String, String> {
    let file = folder.join("exported.json");
    fs::write(&file, schema).expect("written");
    let contracts = folder.join("contracts");
    command::add(
        &contracts,
        Origin::Schema { file: &file, open: false },
        "shop.order.placed",
        version,
        Some("shop-events"),
        Some("order"),
    )
    .map_err(|error| error.to_string())
}

/// Imports a schema and checks which payloads it accepts. Returns the report.
fn import_and_check(schema: impl AsRef<[u8]>, valid: &[Value], invalid: &[Value]) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    let report = add(folder.path(), 1, schema).expect("imported");
    let contract = load(&folder.path().join("contracts")).expect("valid").remove(0);
    let schema = Schema::compile(&contract.schema).expect("compiles");
    for (values, expected) in [(valid, true), (invalid, false)] {
        for value in values {
            assert_eq!(schema.check(value).is_ok(), expected, "{value} under {}", contract.schema);
        }
    }
    report
}

/// One payload `{"x": VALUE}` for each item of a JSON array.
fn payloads_with_x(values: Value) -> Vec<Value> {
    values.as_array().expect("a list").iter().map(|value| json!({"x": value})).collect()
}

#[test]
fn exported_schemas_accept_their_models_json() {
    // A file in `tests/schemas`, the payloads that it must accept, and those that it must reject.
    let cases = [
        ("draft07", payloads_with_x(json!(["a"])), payloads_with_x(json!([1]))),
        ("pyd-raw-decimal", payloads_with_x(json!(["1.10", 2])), payloads_with_x(json!([null]))),
        ("pyd-raw-dictany", payloads_with_x(json!([{"a": [1]}])), payloads_with_x(json!([1]))),
        (
            "pyd-raw-nested",
            payloads_with_x(json!([{"name": "a"}])),
            payloads_with_x(json!([{"name": "a", "nmae": "a"}])),
        ),
        ("pyd-raw-optional", payloads_with_x(json!([null, "a"])), payloads_with_x(json!([1]))),
        ("pyd-raw-plain", payloads_with_x(json!(["a"])), vec![json!({"x": "a", "y": 1})]),
        (
            "pyd-raw-time",
            payloads_with_x(json!(["09:30:00", "09:30:00.000500Z", "23:59:59+02:00"])),
            payloads_with_x(json!(["25:00:00"])),
        ),
        (
            "pyd-raw-union",
            payloads_with_x(json!([{"kind": "room", "room": 1}, {"kind": "video", "url": "u"}])),
            payloads_with_x(json!([{"kind": "room"}])),
        ),
        ("zod-phone", payloads_with_x(json!(["+491712345678"])), payloads_with_x(json!(["0171"]))),
        (
            "zod-rootunion",
            vec![json!({"k": "a", "u": ""}), json!({"k": "b"})],
            vec![json!({"k": "b", "u": ""})],
        ),
    ];

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/schemas");
    assert_eq!(fs::read_dir(&folder).expect("the cases").count(), cases.len());
    for (name, valid, invalid) in cases {
        let report = import_and_check(
            fs::read(folder.join(format!("{name}.json"))).expect("a case"),
            &valid,
            &invalid,
        );
        assert!(report.contains("Review "), "{name} changed silently: {report}");
    }
}

#[test]
fn earlier_drafts_keep_their_meaning() {
    let field = |schema: Value| {
        json!({"$schema": "http://json-schema.org/draft-07/schema#", "type": "object", "properties": {"x": schema},
               "definitions": {"text": {"type": "string"}, "a": {"properties": {"a": {"type": "integer"}}}}}).to_string()
    };

    // The schema of the field `x`, with lists of its valid and invalid values.
    for (schema, valid, invalid) in [
        (
            json!({"items": [{"type": "integer"}, {"$ref": "#/properties/x/items/0"}], "additionalItems": false}),
            json!([[1, 2]]),
            json!([[1, "a"], [1, 2, 3]]),
        ),
        (json!({"$ref": "#/definitions/text", "maxLength": 1}), json!(["long"]), json!([1])),
        (json!({"type": "number", "minimum": 0, "exclusiveMinimum": true}), json!([1]), json!([0])),
        (
            json!({"type": "string", "enum": ["a"], "nullable": true}),
            json!(["a", null]),
            json!(["b"]),
        ),
        (
            json!({"type": "object", "dependencies": {"a": ["b"]}}),
            json!([{"a": 1, "b": 1}]),
            json!([{"a": 1}]),
        ),
        (
            json!({"allOf": [{"$ref": "#/definitions/a"}, {"properties": {"b": {}}}]}),
            json!([{"a": 1, "b": 1}]),
            json!([{"a": "a"}]),
        ),
        (
            json!({"properties": {"k": {}}, "oneOf": [{"properties": {"a": {}}, "required": ["a"]}]}),
            json!([{"k": 1, "a": 1}]),
            json!([{"k": 1}]),
        ),
        (
            json!({"properties": {"definitions": {"type": "integer"}, "b": {"$ref": "#/properties/x/properties/definitions"}}}),
            json!([{"b": 1}]),
            json!([{"b": "a"}]),
        ),
        (
            json!({"type": "string", "format": "duration"}),
            json!(["-P1DT0.5S", "PT0S"]),
            json!(["1 day"]),
        ),
        (
            json!({"type": "string", "pattern": "^(?!^[-+.]*$)[+-]?0*\\d*\\.?\\d*$"}),
            json!(["1.5"]),
            json!([1]),
        ),
    ] {
        import_and_check(field(schema), &payloads_with_x(valid), &payloads_with_x(invalid));
    }
}

#[test]
fn a_date_time_is_imported_with_a_warning_from_any_encoding() {
    let schema =
        r#"{"type": "object", "properties": {"x": {"type": "string", "format": "date-time"}}}"#;
    let marked = format!("\u{feff}{schema}\r\n");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();

    for file in [schema.as_bytes(), marked.as_bytes(), &utf16] {
        let report = import_and_check(
            file,
            &payloads_with_x(json!(["2026-01-01T10:00:00Z"])),
            &payloads_with_x(json!(["2026-01-01T10:00:00"])),
        );
        assert!(
            report.contains("/properties/x: warning: a date-time without a time zone"),
            "{report}"
        );
    }
}

#[test]
fn rules_that_pydantic_applies_more_leniently_get_a_warning() {
    for field in [
        json!({"type": "string", "pattern": "^\\w+$"}),
        json!({"type": "string", "format": "password", "minLength": 12}),
        json!({"type": "string", "format": "regex"}),
        json!({"type": "number", "multipleOf": 0.1}),
        json!({"type": "integer", "enum": [1, 2, 4]}),
    ] {
        let report = import_and_check(json!({"properties": {"x": field}}).to_string(), &[], &[]);
        assert!(report.contains("/properties/x: warning: "), "{field}: {report}");
    }
}

#[test]
fn a_schema_that_cannot_be_imported_writes_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    for (schema, expected) in [
        (r#"{"type": "array"}"#, "must be an object"),
        (r#"{"properties": {"x": {"$ref": "other.json"}}}"#, "other.json"),
        ("{'type': 'object'}", "not strict JSON"),
        ("[]", "must be a JSON object"),
    ] {
        let error = add(folder.path(), 1, schema).expect_err(schema);
        assert!(error.contains(expected) && error.contains("exported.json"), "{error}");
    }
    assert!(!folder.path().join("contracts").exists());
}

#[test]
fn check_says_whether_a_version_is_backward_compatible() {
    let folder = tempfile::tempdir().expect("a folder");
    let (a, b) = (
        json!({"a": {"type": "string"}}),
        json!({"a": {"type": "string"}, "b": {"type": "string"}}),
    );
    for (version, fields, required) in [(1, &a, ["a"]), (2, &b, ["a"]), (3, &b, ["b"])] {
        let schema = json!({"type": "object", "properties": fields, "required": required});
        add(folder.path(), version, schema.to_string()).expect("imported");
    }

    let report = check(&folder.path().join("contracts"), None).expect("compatibility is advice");
    assert!(report.contains("\n  backward compatible with version 1\n"), "{report}");
    assert!(
        report.contains("\n  not backward compatible with version 2: /b is now required\n"),
        "{report}"
    );
}

#[test]
fn reformatting_a_locked_schema_is_no_change() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = r#"{"type": "object", "properties": {"x": {"type": "number", "minimum": 1.0, "title": "é \" {"}}}"#;
    add(folder.path(), 1, source).expect("imported");
    let contracts = folder.path().join("contracts");
    lock(&contracts).expect("locked");

    let (file, lock_file) =
        (contracts.join("shop.order.placed.v1.schema.json"), contracts.join("contracts.lock"));
    let read = |path| fs::read_to_string(path).expect("a file");
    let (original, current_lock) = (read(&file), read(&lock_file));
    // Two reformatted copies: one also changes the order of members and the spelling of a number
    // and a letter, and the other changes only white space.
    let reordered = serde_json::from_str::<Value>(&original)
        .expect("JSON")
        .to_string()
        .replace("1.0", "1")
        .replace('é', "\\u00e9");
    let reindented =
        original.replace("  ", "\t").replace("\"x\": {\n", "\"x\":{").trim_end().to_owned();

    // The current lock accepts any spelling of the same JSON, but no other value.
    fs::write(&file, &reordered).expect("written");
    locked(&contracts).expect("equal JSON");
    add(folder.path(), 1, source).expect("importing it again is no change");
    fs::write(&file, reordered.replace(":1", ":2")).expect("written");
    locked(&contracts).expect_err("another bound");

    // A lock of the first release has only the hash of the bytes.
    let lines = current_lock.lines().filter(|line| !line.starts_with("schema-json-sha256"));
    fs::write(&lock_file, lines.map(|line| format!("{line}\n")).collect::<String>())
        .expect("written");
    fs::write(&file, &reordered).expect("written");
    let error = locked(&contracts).expect_err("it cannot be compared").to_string();
    assert!(error.contains("delete this version's entry"), "{error}");

    // Such a lock still accepts other white space, and locking again does not rewrite it.
    fs::write(&file, reindented).expect("written");
    locked(&contracts).expect("only the white space differs");
    let released_lock = read(&lock_file);
    lock(&contracts).expect("nothing to add");
    assert_eq!(read(&lock_file), released_lock);
}

#[test]
fn schema_identity_matches_the_golden_vectors() {
    let vectors = include_str!("../../../../../shared-contract/golden/schema-identity.json");
    let vectors: Vec<Value> = serde_json::from_str(vectors).expect("JSON");
    for vector in &vectors {
        for text in vector["texts"].as_array().expect("texts") {
            let schema = serde_json::from_str(text.as_str().expect("a text")).expect("JSON");
            assert_eq!(json_sha256(&schema), vector["json_sha256"], "{text}");
        }
    }
}

#[test]
fn an_event_type_given_as_the_name_gets_a_hint() {
    let folder = tempfile::tempdir().expect("a folder");
    let (folder, name) = (folder.path(), "AppointmentBooked");
    let file = folder.join("AppointmentBooked.v1.schema.json");
    fs::write(&file, r#"{"properties": {"x": {"type": "string"}}}"#).expect("written");
    fs::write(folder.join("AppointmentBooked.v1.toml"), "").expect("written");
    let added = command::add(
        folder,
        Origin::Schema { file: &file, open: false },
        name,
        1,
        Some("clinic"),
        Some("visit"),
    );
    for result in [added, check(folder, None)] {
        let error = result.expect_err("an invalid name").to_string();
        assert!(error.contains(r#"`event-type = "AppointmentBooked"`"#), "{error}");
    }
}
