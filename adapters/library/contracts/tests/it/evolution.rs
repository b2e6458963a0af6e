//! A contract can start *open* (accepting undeclared fields) or without a schema. A later version
//! is backward compatible if it accepts all payloads of the previous one, and forward compatible if
//! the reverse holds.

use contracts::command::{Direction, Origin, add, check, require_compatibility};
use serde_json::{Value, json};
use shared_contract::schema::Schema;
use std::fs;
use std::path::PathBuf;

/// The values of the `--open` flag.
const OPEN: bool = true;
const CLOSED: bool = false;

/// A temporary folder for the versions of one contract, `shop.order.paid`.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a folder"))
    }

    fn contracts(&self) -> PathBuf {
        self.0.path().join("contracts")
    }

    fn file(&self, content: impl AsRef<[u8]>) -> PathBuf {
        let file = self.0.path().join("input.json");
        fs::write(&file, content).expect("written");
        file
    }

    fn add(&self, version: u32, origin: Origin<'_>) -> String {
        add(&self.contracts(), origin, "shop.order.paid", version, Some("shop"), Some("order"))
            .expect("added")
    }

    /// Imports a schema. `open` is the `--open` flag, which lets objects accept undeclared fields.
    fn add_schema(&self, version: u32, schema: &Value, open: bool) -> String {
        let file = &self.file(schema.to_string());
        self.add(version, Origin::Schema { file, open })
    }

    /// Whether the first contract version accepts the payload.
    fn accepts(&self, payload: Value) -> bool {
        let contract = contracts::load(&self.contracts()).expect("valid").remove(0);
        Schema::compile(&contract.schema).expect("compiles").check(&payload).is_ok()
    }
}

#[test]
fn a_sample_warns_about_each_guess_that_can_reject_a_payload() {
    let project = Project::new();
    let sample = r#"{"count":1,"day":"2026-01-31","extra":{},"name":"a","price":"1.50","rate":0.5,"total":10}"#;
    // As a redirection in Windows PowerShell saves it.
    let utf16 = format!("\u{feff}{sample}");
    let files = &[project.file(Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes)))];
    let report = project.add(1, Origin::Samples { files, open: false });
    for warning in [
        "Review /count, /total: warning: inferred an integer",
        "Review /day: warning: inferred the format `date`",
        "Review /extra: warning: the object is empty in every sample",
        "Review /price: warning: inferred a decimal number",
    ] {
        assert!(report.contains(warning), "{report}");
    }
    assert_eq!(report.matches("Review").count(), 4, "{report}");

    let mut payload: Value = serde_json::from_str(sample).expect("JSON");
    payload["extra"]["new"] = 1.into();
    assert!(!project.accepts(payload.clone()));

    let report = project.add(1, Origin::Samples { files, open: true });
    assert!(!report.contains("/extra"), "{report}");
    payload["new"] = 1.into();
    assert!(project.accepts(payload));
}

#[test]
fn open_keeps_only_explicitly_closed_objects_closed() {
    let project = Project::new();
    let schema = json!({"properties": {
        "a": {"properties": {"n": {"type": "integer"}}},
        "b": {"properties": {"n": {"type": "integer"}}, "additionalProperties": false},
    }});
    assert!(project.add_schema(1, &schema, CLOSED).contains("pass --open"));
    assert!(!project.accepts(json!({"new": 1})));

    project.add_schema(1, &schema, OPEN);
    assert!(project.accepts(json!({"new": 1, "a": {"new": 1}})));
    assert!(
        !project.accepts(json!({"b": {"new": 1}})) && !project.accepts(json!({"a": {"n": "1"}}))
    );
}

#[test]
fn a_contract_can_start_without_a_schema() {
    let project = Project::new();
    project.add(1, Origin::NoSchema);
    assert!(project.accepts(json!({})) && project.accepts(json!({"a": [1, {"b": null}]})));

    // Version numbers need not be consecutive.
    project.add_schema(2_000_000_000, &json!({"properties": {"a": {"type": "string"}}}), OPEN);
    let report = check(&project.contracts(), None).expect("valid");
    let expected = "\n  not backward compatible with version 1: /a is now restricted, but could be any value before\
                    \n  forward compatible with version 1";
    assert!(report.ends_with(expected), "{report}");
}

#[test]
fn a_wider_version_is_backward_but_not_forward_compatible() {
    let text = json!({"type": "string"});
    for (narrow, wide, reason) in [
        (json!({"enum": ["a"]}), json!({"enum": ["a", "b"]}), "/x now accepts \"b\""),
        (text.clone(), json!({"type": ["string", "null"]}), "/x now accepts the type null"),
        (
            json!({"type": "string", "maxLength": 1}),
            text.clone(),
            "/x has a removed or changed `maxLength`",
        ),
        (
            json!({"type": "object", "required": ["a"]}),
            json!({"type": "object"}),
            "/x/a is no longer required",
        ),
        (
            json!({"properties": {"a": text}}),
            json!({"properties": {"a": text, "b": text}}),
            "/x/b is newly allowed",
        ),
    ] {
        let project = Project::new();
        // By name, v10 comes before v9.
        for (version, field) in [(9, narrow), (10, wide)] {
            project.add_schema(version, &json!({"properties": {"x": field}}), CLOSED);
        }

        let (folder, verdict) =
            (project.contracts(), format!("not forward compatible with version 9: {reason}"));
        let report = check(&folder, None).expect("compatibility is advice");
        assert!(
            report.contains(&format!("\n  backward compatible with version 9\n  {verdict}\n")),
            "{report}"
        );

        // A required direction fails unless the incompatible version is listed as `allowed`.
        let require = |direction, allowed: &[String]| {
            require_compatibility(&folder, &[direction], allowed, None)
        };
        assert_eq!(require(Direction::Backward, &[]), Ok(()));

        let error = require(Direction::Forward, &[]).expect_err(reason).to_string();
        assert!(error.starts_with(&format!("shop.order.paid.v10 is {verdict}.")), "{error}");
        assert_eq!(require(Direction::Forward, &["shop.order.paid.v10".to_owned()]), Ok(()));

        require(Direction::Backward, &["shop.order.paid.v11".to_owned()])
            .expect_err("no such version");
    }
}
