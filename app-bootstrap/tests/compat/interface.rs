//! A build's public interface as facts about subjects, such as the flags of a command.
//!
//! Invariant: facts are phrased so that a compatible change only adds some.
//! A missing fact is a break.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Written as one line per subject: `subject | fact | fact`.
#[derive(Default)]
pub(crate) struct Interface(BTreeMap<String, BTreeSet<String>>);

impl Interface {
    pub(crate) fn add(&mut self, subject: &str, fact: impl ToString) {
        self.0.entry(subject.to_owned()).or_default().insert(fact.to_string());
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.0.retain(|subject, _| keep(subject));
    }

    /// Adds the path and type of every field in `documents`.
    pub(crate) fn add_json(&mut self, source: &str, documents: &[Value]) {
        assert!(!documents.is_empty(), "{source} returned no JSON");
        for document in documents {
            self.add_fields(&format!("json {source}"), "", document);
        }
    }

    fn add_fields(&mut self, subject: &str, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => "",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(items) => {
                for item in items {
                    self.add_fields(subject, &format!("{path}[]"), item);
                }
                "array"
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.add_fields(subject, &format!("{path}.{name}"), field);
                }
                "object"
            }
        };
        self.add(subject, format!("{path}:{kind}"));
    }

    /// The facts of a written interface that this one lacks.
    /// A field that was null may now have any type.
    pub(crate) fn missing(&self, released: &str) -> Vec<String> {
        let mut missing = Vec::new();
        for line in released.lines() {
            let (subject, facts) = line.split_once(" | ").unwrap();
            for fact in facts.split(" | ") {
                let mut current = self.0.get(subject).into_iter().flatten();
                if !current.any(|one| satisfies(one, fact)) {
                    missing.push(format!("{subject}: {fact}"));
                }
            }
        }
        missing
    }
}

/// Whether a current fact upholds a released one. Making an argument optional breaks no caller.
fn satisfies(current: &str, released: &str) -> bool {
    // `requires N` and `body requires N` count the required arguments and request fields.
    let prefix = if released.starts_with("body ") { "body requires " } else { "requires " };
    let required = |fact: &str| fact.strip_prefix(prefix)?.parse::<u32>().ok();
    match required(current).zip(required(released)) {
        Some((now, before)) => now <= before,
        None => {
            // A field's fact is `PATH:TYPE`, with an empty type if the field was null.
            let was_null = released.ends_with(':');
            current == released || (was_null && current.starts_with(released))
        }
    }
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (subject, facts) in &self.0 {
            writeln!(f, "{subject} | {}", Vec::from_iter(facts.clone()).join(" | "))?;
        }
        Ok(())
    }
}

#[test]
fn reports_removed_and_retyped_fields_but_not_additions() {
    let interface_of = |text: &str| {
        let mut interface = Interface::default();
        interface.add_json("x", &crate::service::parse(text));
        interface
    };
    let released = interface_of(r#"{"a": [{"b": 1}], "c": null}"#).to_string();
    assert!(
        interface_of(r#"{"a": [{"b": 2, "new": 1}], "c": "set"}"#).missing(&released).is_empty()
    );
    assert_eq!(
        interface_of(r#"{"a": [{"b": "1"}], "cc": null}"#).missing(&released),
        ["json x: .a[].b:number", "json x: .c:"]
    );
}

#[test]
fn allows_fewer_required_arguments_but_not_more() {
    assert!(satisfies("requires 2", "requires 3"));
    assert!(!satisfies("requires 4", "requires 3"));
    assert!(satisfies("body requires 2", "body requires 3"));
    assert!(!satisfies("requires 2", "body requires 3"));
}
