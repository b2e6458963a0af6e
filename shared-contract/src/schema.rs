//! A payload's schema, compiled once.
//!
//! Invariant: Draft 2020-12 with formats asserted, patterns that need linear time, bounded work,
//! and nothing fetched. Writers and the relay validate with this same code.

use crate::bounded::{Options, Validator};
use crate::findings::Findings;
use crate::json;
use crate::violation::Describer;
use jsonschema::json::Json;
use jsonschema::{Draft, PatternOptions, Retrieve, ValidationOptions};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// The maximum number of errors reported for one payload.
const MAXIMUM_FINDINGS: usize = 20;

/// A compiled payload schema.
#[derive(Debug)]
pub struct Schema {
    validator: Validator,
    describer: Describer,
    sha256: String,
    json_sha256: String,
}

impl Schema {
    /// Compiles a schema document.
    ///
    /// # Errors
    /// The document is not strict JSON, or not a valid JSON Schema.
    pub fn compile(document: &str) -> Result<Self, Findings> {
        let schema = parse(document)
            .map_err(|error| Findings::from(format!("the schema is {}", error.in_schema())))?;
        let options = configure(Options::default());
        let validator = Validator::build(&options, &schema).map_err(|error| {
            Findings::from(match error.instance_path().as_str() {
                "" => format!("invalid JSON Schema: {error}"),
                pointer => format!("invalid JSON Schema at {pointer}: {error}"),
            })
        })?;

        Ok(Self {
            validator,
            describer: Describer::new(&schema),
            sha256: sha256(document),
            json_sha256: json_sha256(&schema),
        })
    }

    /// The schema's identity, which ignores formatting; see [`json_sha256`].
    pub fn json_sha256(&self) -> &str {
        &self.json_sha256
    }

    /// The hash of the schema's text.
    pub fn sha256(&self) -> &str {
        &self.sha256
    }

    /// Validates a payload.
    ///
    /// # Errors
    /// The violations, or that the payload is too complex to validate.
    pub fn check(&self, payload: &Value) -> Result<(), Findings> {
        if !payload.is_object() {
            return Err("the payload must be a JSON object".to_owned().into());
        }

        let errors = self
            .validator
            .errors(payload)
            .map_err(|error| Findings::from(self.describer.too_complex(&error)))?;
        let findings = errors
            .iter()
            .flat_map(|error| self.describer.describe(error, payload, MAXIMUM_FINDINGS));
        Findings(findings.take(MAXIMUM_FINDINGS).collect()).or(())
    }
}

/// How every payload schema is compiled.
pub fn options<'r>() -> ValidationOptions<'r> {
    configure(jsonschema::options())
}

fn configure<F: Json>(
    options: ValidationOptions<'_, Arc<dyn Retrieve>, F>,
) -> ValidationOptions<'_, Arc<dyn Retrieve>, F> {
    options
        .with_draft(Draft::Draft202012)
        .offline()
        .should_validate_formats(true)
        .should_ignore_unknown_formats(false)
        .with_pattern_options(PatternOptions::regex())
}

/// The SHA-256 of a schema's text, in lower-case hexadecimal. CRLF line endings count as LF.
pub fn sha256(document: &str) -> String {
    hex_sha256(document.replace("\r\n", "\n").as_bytes())
}

/// A hash that is equal for equal JSON, whatever its white space, member order, escapes and number
/// notation. Numbers are compared as doubles. `golden/README.md` specifies it for the other clients
/// and the database.
pub fn json_sha256(value: &Value) -> String {
    // Each value is hashed after a letter for its type, so that different types never collide.
    let tagged = |tag: &str, bytes: &[u8]| hex_sha256(&[tag.as_bytes(), bytes].concat());
    match value {
        Value::Null => tagged("n", &[]),
        Value::Bool(true) => tagged("t", &[]),
        Value::Bool(false) => tagged("f", &[]),
        // Adding zero turns −0 into 0.
        Value::Number(number) => {
            tagged("d", &(number.as_f64().unwrap_or(f64::NAN) + 0.0).to_be_bytes())
        }
        Value::String(text) => tagged("s", text.as_bytes()),
        Value::Array(items) => {
            tagged("a", items.iter().map(json_sha256).collect::<String>().as_bytes())
        }
        Value::Object(members) => {
            let member =
                |(name, value): (&String, _)| tagged("s", name.as_bytes()) + &json_sha256(value);
            let mut members: Vec<_> = members.iter().map(member).collect();
            members.sort_unstable();
            tagged("o", members.concat().as_bytes())
        }
    }
}

/// [`json_sha256`] of a schema's text, or `None` if it is not strict JSON.
pub fn identity(document: &str) -> Option<String> {
    Some(json_sha256(&parse(document).ok()?))
}

/// A byte order mark is formatting. `include_str!` leaves it in a schema that is compiled in.
fn parse(document: &str) -> Result<Value, json::Error> {
    let text = document.strip_prefix('\u{feff}').unwrap_or(document);
    json::read(text.as_bytes(), json::MAXIMUM_DEPTH)
}

fn hex_sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schema(properties: &str) -> Result<Schema, Findings> {
        Schema::compile(&format!(
            r#"{{"$schema":"https://json-schema.org/draft/2020-12/schema","type":"object",
                "properties":{properties},"additionalProperties":false}}"#
        ))
    }

    #[test]
    fn reports_all_violations_without_values() {
        // `hunter2` stands for a secret, which no finding may quote.
        let schema = schema(
            r#"{"a":{"type":"string","maxLength":3},"b":{"type":"array","items":{"type":"integer"}},
                "c":{"format":"uuid"},"d":{"propertyNames":{"maxLength":2}}}"#,
        )
        .expect("compiles");
        let payload = serde_json::json!(
            {"a": "hunter2", "b": [1, "hunter2"], "c": "hunter2", "d": {"hunter2": 1}, "e": "hunter2"}
        );
        let findings = schema.check(&payload).expect_err("five findings").0;
        assert_eq!(findings.len(), 5, "{findings:?}");

        for (pointer, rule) in [
            ("/a", "longer than 3"),
            ("/b/1", "integer"),
            ("/c", "uuid"),
            ("/d", "longer than 2"),
            ("/e", "unexpected property"),
        ] {
            let found = |finding: &String| finding.starts_with(pointer) && finding.contains(rule);
            assert!(findings.iter().any(found), "{pointer} {rule}: {findings:?}");
        }
        assert!(!findings.concat().contains("hunter2"));

        // The keys of a map can be data too, such as an address or an account number.
        let map =
            self::schema(r#"{"m":{"additionalProperties":{"type":"string"}}}"#).expect("compiles");
        let payload = serde_json::json!({"m": {"ada@example.org": 1}, "DE89370400440532013000": 1});
        let findings = map.check(&payload).expect_err("two findings").0;
        assert_eq!(findings.len(), 2, "{findings:?}");

        let findings = findings.concat();
        assert!(
            findings.contains("/m/*: ") && !findings.contains("ada") && !findings.contains("DE89"),
            "{findings}"
        );
        assert_eq!(schema.check(&serde_json::json!({"a": "abc", "b": [1]})), Ok(()));
        assert!(schema.check(&serde_json::json!([])).is_err());
    }

    #[test]
    fn a_byte_order_mark_is_formatting() {
        let [marked, plain] =
            ["\u{feff}{}", "{}"].map(|text| Schema::compile(text).expect("compiles"));
        assert_eq!(marked.json_sha256(), plain.json_sha256());
    }

    /// ECMA-262, whose patterns JSON Schema uses, has only ASCII word characters.
    #[test]
    fn a_word_boundary_lies_between_an_ascii_letter_and_any_other() {
        let schema = schema(r#"{"a":{"pattern":"^caf\\b"}}"#).expect("compiles");

        for (text, is_valid) in [("caf", true), ("café", true), ("cafe", false)] {
            assert_eq!(schema.check(&serde_json::json!({ "a": text })).is_ok(), is_valid, "{text}");
        }
    }

    #[test]
    fn findings_name_the_offending_property() {
        let schema = schema(
            r#"{"order id":{"type":"string"},"empty":{"additionalProperties":false},
                "a/b":{"properties":{"total":true},"required":["total"],"additionalProperties":false}}"#,
        )
        .expect("compiles");

        let check = |payload| schema.check(&payload).expect_err("invalid").0;
        for (payload, expected) in [
            (r#"{"order id":1}"#, "/order id: value is not of type"),
            (r#"{"a/b":{}}"#, "/a~1b/total: \"total\" is a required property"),
            (r#"{"a/b":{"total":1,"größe":1}}"#, "/a~1b/größe: unexpected property"),
            (r#"{"Order.ID\n":1}"#, "/Order.ID\\n: unexpected property"),
            (r#"{"empty":{"colour":1}}"#, "/empty/colour: unexpected property"),
            (r#"{"ada@example.org":1}"#, "/*: unexpected property"),
        ] {
            let findings = check(serde_json::from_str(payload).expect("JSON"));
            assert!(
                findings.len() == 1 && findings[0].starts_with(expected),
                "{payload}: {findings:?}"
            );
        }

        // A hidden name does not hide the others.
        let mixed = check(serde_json::json!({"colour": 1, "+49 171 2345678": 1})).concat();
        assert!(mixed.contains("/colour: ") && !mixed.contains("171"), "{mixed}");

        // However many and long the unexpected names are, the report stays small.
        let many =
            (0..1_000).map(|index| (format!("order{}id", " ".repeat(index + 2)), Value::Null));
        let findings = check(Value::Object(many.collect()));
        assert_eq!(findings.len(), MAXIMUM_FINDINGS);
        assert!(findings.iter().all(|finding| finding.len() < 200));
    }

    #[test]
    fn rejects_invalid_and_unsupported_schemas() {
        for (properties, named) in [
            (r#"{"a":{"type":"text"}}"#, "/properties/a/type"),
            (r#"{"a":{"pattern":"(a"}}"#, "pattern"),
            (r#"{"a":{"pattern":"(?=a)a"}}"#, "pattern"),
            (r#"{"a":{"format":"date_time"}}"#, "date_time"),
            (r#"{"a":{"$ref":"https://example.org/a.json"}}"#, "example.org"),
            (r##"{"a":{"$ref":"#/$defs/lost"}}"##, "lost"),
            (r#"{"a":1,"a":1}"#, "twice"),
        ] {
            let refusal = schema(properties).expect_err(properties).to_string();
            assert!(refusal.contains(named), "{named}: {refusal}");
        }
    }
}
