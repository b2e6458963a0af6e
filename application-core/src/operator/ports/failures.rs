//! Summaries of failed events: the contracts that fail, and the payload fields that make them fail.
//!
//! Invariant: a field's path has no payload data. It keeps the names that the schema mentions and
//! the name of an undeclared property. Every other step, such as an array index or the key of a
//! map, is `*`.

use domain_core::failure::FailureClass;
use domain_core::identity::{ContractId, LogicalDestinationId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const MAX_FIELDS: usize = 10;
/// A longer name of a field, or one with more digits, may be data such as an id.
const MAX_NAME_BYTES: usize = 64;
const MAX_NAME_DIGITS: usize = 6;

/// A contract of which a large share of events has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingContract {
    /// Its destination.
    pub destination: LogicalDestinationId,
    /// Its name.
    pub contract: ContractId,
    /// The failure class of the oldest event in the sample.
    pub class: Option<FailureClass>,
    /// The failed events in the sample.
    pub failed: u64,
    /// The sample's size. It ends with the latest failed event.
    pub events: u64,
}

/// A payload field that fails validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingField {
    /// A JSON Pointer, or `payload` for the whole.
    pub field: String,
    pub problem: FieldProblem,
    /// The number of events in which it fails.
    pub events: u64,
}

impl FailingField {
    /// The ten most frequent fields in the validation errors of events.
    /// `schemas` is the text of the contract's schemas.
    pub fn tally<'r>(reasons: impl IntoIterator<Item = &'r str>, schemas: &str) -> Vec<Self> {
        let mut counts = BTreeMap::new();
        for reason in reasons {
            let violations = Violation::from_stored(reason);
            let mut fields: BTreeSet<_> =
                violations.map(|found| (found.masked_pointer(schemas), found.problem)).collect();
            if fields.is_empty() {
                fields.insert(("payload".to_owned(), FieldProblem::Invalid));
            }
            for field in fields {
                *counts.entry(field).or_insert(0) += 1;
            }
        }

        let mut fields: Vec<_> = counts
            .into_iter()
            .map(|((field, problem), events)| Self { field, problem, events })
            .collect();
        fields.sort_by_key(|field| Reverse(field.events));
        fields.truncate(MAX_FIELDS);
        fields
    }
}

impl fmt::Display for FailingField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}", self.field, self.problem)
    }
}

/// What is wrong with a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FieldProblem {
    Invalid,
    Missing,
    Undeclared,
}

impl fmt::Display for FieldProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Invalid => "invalid",
            Self::Missing => "missing",
            Self::Undeclared => "not declared",
        })
    }
}

/// One violation of a payload's schema.
struct Violation<'r> {
    /// The field's JSON Pointer, without its first slash.
    path: &'r str,
    problem: FieldProblem,
}

impl<'r> Violation<'r> {
    /// Decodes the reason of an event that failed with `INVALID_PAYLOAD`. Every release stores it as
    /// `POINTER: RULE; POINTER: RULE`, so that form and the two phrases below are a stored format.
    fn from_stored(reason: &'r str) -> impl Iterator<Item = Self> {
        reason.split("; ").filter_map(|entry| {
            let (path, rule) = entry.strip_prefix('/')?.split_once(": ")?;
            let problem = if rule.starts_with("unexpected property") {
                FieldProblem::Undeclared
            } else if rule.contains("is a required property") {
                FieldProblem::Missing
            } else {
                FieldProblem::Invalid
            };
            Some(Self { path, problem })
        })
    }

    /// The field's pointer, with `*` for each step that may be payload data.
    fn masked_pointer(&self, schemas: &str) -> String {
        let last = self.path.matches('/').count();
        let steps = self.path.split('/').enumerate().map(|(index, step)| {
            let is_undeclared_name =
                self.problem == FieldProblem::Undeclared && index == last && is_identifier(step);
            let is_shown = is_undeclared_name || schemas.contains(&format!("\"{step}\""));
            format!("/{}", if is_shown { step } else { "*" })
        });
        steps.collect()
    }
}

/// Whether a name looks like a field name rather than data.
/// Errors stored by some releases contain unredacted names.
fn is_identifier(name: &str) -> bool {
    let legal = |character: char| character.is_alphanumeric() || "_-$".contains(character);
    let digits = name.bytes().filter(u8::is_ascii_digit).count();
    name.len() <= MAX_NAME_BYTES && digits <= MAX_NAME_DIGITS && name.chars().all(legal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_by_field_without_indexes_or_map_keys() {
        let schema = r#"{"properties":{"total":{},"lines":{"items":{"properties":{"sku":{}}}},"balances":{}}}"#;
        let coupon = "/coupon: unexpected property at the top: not declared in the schema";
        // Each reason belongs to one event. The first three have the same undeclared field.
        let reasons = [
            // Two elements of one array count as one field.
            &*format!(
                "{coupon}; /lines/0/sku: value is not of type \"string\"; \
                       /lines/1/sku: value is too long"
            ),
            // `/tot` is an entry that was cut off, and is ignored.
            &*format!("{coupon}; /lines/7/sku: value is too long; /tot"),
            &*format!("{coupon}; /total: \"total\" is a required property"),
            // A map's key is data.
            "/balances/alice: value is not of type \"integer\"",
            // So is an undeclared name that does not look like a field's.
            "/ada@example.com: unexpected property at the top: not declared in the schema",
            // A reason without a pointer counts for the whole payload.
            "a member appears twice at line 1",
        ]
        .map(str::to_owned);

        let fields = FailingField::tally(reasons.iter().map(String::as_str), schema);
        let fields: Vec<_> =
            fields.iter().map(|field| format!("{} {field}", field.events)).collect();
        assert_eq!(
            fields,
            [
                "3 /coupon is not declared",
                "2 /lines/*/sku is invalid",
                "1 /* is not declared",
                "1 /balances/* is invalid",
                "1 /total is missing",
                "1 payload is invalid",
            ]
        );
    }
}
