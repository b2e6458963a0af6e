//! Validation stays within its step limit on expensive payloads, and never gives a wrong result
//! because of it. `golden/bounds.json` has the schemas and cases that all client libraries share.

use crate::json::{self, MAXIMUM_DEPTH};
use crate::schema::Schema;
use serde_json::{Value, json};

fn table() -> Value {
    serde_json::from_str(include_str!("../../golden/bounds.json")).unwrap()
}

/// The validation errors of the payload `{"value": VALUE}`.
fn findings_of(schema: &Value, value: &str) -> Vec<String> {
    let payload = format!(r#"{{"value":{value}}}"#);
    let payload = json::read(payload.as_bytes(), MAXIMUM_DEPTH).unwrap();
    let schema = Schema::compile(&schema.to_string()).unwrap();
    schema.check(&payload).err().unwrap_or_default().0
}

#[test]
fn validation_is_bounded() {
    let table = table();
    let mut wrong = Vec::new();
    for case in table["cases"].as_array().unwrap() {
        let schema = &table["schemas"][case["schema"].as_str().unwrap()];
        if case["publishable"] == false {
            let error = Schema::compile(&schema.to_string()).unwrap_err();
            assert!(error.to_string().contains("more than 100000 subschemas"), "{error}");
            continue;
        }

        // The value is a list of texts with repeat counts. `#` stands for the repetition's index.
        let parts: Vec<(String, usize)> = serde_json::from_value(case["value"].clone()).unwrap();
        let value: String = parts
            .iter()
            .flat_map(|(text, count)| {
                (0..*count).map(|index| text.replace('#', &index.to_string()))
            })
            .collect();

        let findings = findings_of(schema, &value);
        let too_complex = case["too_complex_in"]
            .as_array()
            .is_some_and(|languages| languages.contains(&json!("rust")));
        let is_expected = |finding: &String| {
            finding.starts_with("/value") && finding.contains("too complex") == too_complex
        };

        // At most 20 errors are reported for one payload.
        if case["valid"] != findings.is_empty()
            || findings.len() > 20
            || !findings.iter().all(is_expected)
        {
            wrong.push((&case["name"], findings));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn exceeding_the_limit_states_the_limit_and_the_remedy() {
    // The limit is 1,000,000 steps, plus 1,000 for each of the payload's two values.
    assert_eq!(
        findings_of(&table()["schemas"]["doubling"], "1"),
        ["/value: too complex to validate within the limit of 1002000 steps; \
          reduce the payload's nesting or simplify the schema"]
    );
}

#[test]
fn exceeding_the_limit_under_not_does_not_accept_the_payload() {
    // Each 2999 takes at least 3,000 steps, and only the last item matches no branch.
    let branches: Vec<_> = (0..3_000).map(|n| json!({"maximum": n})).collect();
    let schema = json!({"properties": {"value": {"not": {"items": {"anyOf": branches}}}}});
    let items = |count| format!("[{}3000]", "2999,".repeat(count));

    assert_eq!(findings_of(&schema, &items(10)), [""; 0]);
    assert!(findings_of(&schema, &items(1_000)).concat().contains("too complex"));
}

#[test]
fn the_limit_grows_with_the_payload() {
    // Each of the 20,000 items takes at least 100 steps.
    let branches: Vec<_> = (0..100).map(|n| json!({"maximum": n})).collect();
    let schema = json!({"properties": {"value": {"items": {"anyOf": branches}}}});
    let value = format!("[{}99]", "99,".repeat(19_999));
    assert_eq!(findings_of(&schema, &value), [""; 0]);
}

#[test]
fn truncation_reports_no_false_error() {
    // After too many errors, the validator sees arrays as empty. `contains` would then fail,
    // although the last item satisfies it.
    let schema = json!({"properties": {"value": {"items": {"anyOf": [{"type": "string"}, {"required": ["a"]}]},
        "allOf": [{"items": {"type": "object"}}, {"contains": {"type": "object"}}]}}});
    let value = format!(r#"[{}{{"a":1}}]"#, "1,".repeat(20_000));
    assert_eq!(findings_of(&schema, &value), [r#"/value/0: value is not of type "object""#]);
}

#[test]
fn unique_items_compares_numbers_by_value() {
    let schema = &table()["schemas"]["unique"];
    // More than 16 items, so that they are compared by hash.
    let filler: String = (100..120).map(|n| format!("{n},")).collect();
    for (items, unique) in [
        ("0,-0.0", false),
        ("1e19,10000000000000000000", false),
        ("0.5,5e-1", false),
        ("9007199254740992,9007199254740993", true),
        ("[[],[]],[[[]]],{},[],0,false,null", true),
    ] {
        let findings = findings_of(schema, &format!("[{filler}{items}]"));
        assert_eq!(findings.is_empty(), unique, "{items}");
    }
}
