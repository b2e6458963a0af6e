//! Checks whether every value from a source satisfies the schema of the message field that it
//! fills. A source is a caller's input, a literal, or a *context* value that Countersign supplies
//! when it sends the message, such as the current time.
//!
//! Invariant: `Yes` means compatible for every possible value.
//! If that cannot be proved, the result is `Unproved`.

use crate::documents::Node;
use crate::model::Model;
use crate::schema::ANNOTATIONS;
use serde_json::{Value, json};

/// A literal is not checked against a schema that has more values than this after inlining its
/// references.
const MAX_VALUES: usize = 1_000;

/// The largest integer that every JSON parser reads exactly: 2^53-1.
const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;

/// Whether all of a source's values satisfy a schema (`Yes`), none does (`Never`), or neither can
/// be shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    Yes,
    Never,
    Unproved,
}

/// The set of values that a source can produce.
#[derive(Clone, Debug)]
pub(crate) enum Source<'a> {
    /// Any value of a schema.
    Schema(Node<'a>),
    /// ASCII text with a minimum and a maximum length.
    Text(usize, usize),
    /// An integer from this minimum up to 2^53-1.
    Integer(u64),
    /// One value.
    Literal(&'a Value),
}

impl<'a> Source<'a> {
    /// The possible values of a context field.
    pub(crate) fn context(field: &str) -> Self {
        match field {
            "nowMs" | "deadlineMs" => Self::Integer(0),
            // A SHA-256 in hex.
            "contractDigest" => Self::Text(64, 64),
            // `op` and 64 hex digits.
            "operationId" => Self::Text(66, 66),
            _ => Self::Text(1, usize::MAX),
        }
    }

    /// Compares this source with the schema `destination`. One schema fits another only if their
    /// identities, which are digests of their resolved content, are equal.
    pub(crate) fn fits(&self, model: &Model<'_>, destination: &Node<'a>) -> Fit {
        match self {
            Self::Schema(source) => {
                let identities = [source, destination].map(|schema| model.schemas.identity(schema));
                // An integer can also be a number, so treat the two types alike.
                let broad_type = |schema| match sole_type(schema) {
                    Some("integer") => Some("number"),
                    declared => declared,
                };

                let source_type = broad_type(source);
                let destination_type = broad_type(destination);
                let types_differ = source_type.is_some()
                    && destination_type.is_some()
                    && source_type != destination_type;
                match identities {
                    [Ok(one), Ok(other)] if one == other => Fit::Yes,
                    _ if types_differ => Fit::Never,
                    _ => Fit::Unproved,
                }
            }
            Self::Text(shortest, longest) => range_fits(
                destination,
                &ValueRange {
                    types: &["string"],
                    minimum_keyword: "minLength",
                    maximum_keyword: "maxLength",
                    lowest: *shortest as f64,
                    highest: *longest as f64,
                },
            ),
            Self::Integer(lowest) => range_fits(
                destination,
                &ValueRange {
                    types: &["integer", "number"],
                    minimum_keyword: "minimum",
                    maximum_keyword: "maximum",
                    lowest: *lowest as f64,
                    highest: MAX_SAFE_INTEGER,
                },
            ),
            Self::Literal(value) => {
                let mut budget = MAX_VALUES;
                let Some(schema) = inlined(destination, &mut budget) else {
                    return Fit::Unproved;
                };

                // This engine runs in linear time for any pattern.
                let patterns = jsonschema::PatternOptions::regex().size_limit(1 << 20);
                let options = jsonschema::options().offline().with_pattern_options(patterns);
                match options.build(&schema) {
                    Ok(schema) if schema.is_valid(value) => Fit::Yes,
                    Ok(_) => Fit::Never,
                    Err(_) => Fit::Unproved,
                }
            }
        }
    }
}

/// The schema's type, if it declares exactly one.
fn sole_type<'a>(schema: &Node<'a>) -> Option<&'a str> {
    schema.resolved().ok()?.text("type")
}

/// A source's numbers or string lengths, with the JSON Schema types and keywords that apply.
struct ValueRange {
    types: &'static [&'static str],
    minimum_keyword: &'static str,
    maximum_keyword: &'static str,
    lowest: f64,
    highest: f64,
}

/// Checks the range against each keyword of the schema. The worst result decides.
fn range_fits(destination: &Node<'_>, range: &ValueRange) -> Fit {
    let &ValueRange { types, minimum_keyword, maximum_keyword, lowest, highest } = range;
    let Ok(schema) = destination.resolved() else {
        return Fit::Unproved;
    };

    let mut fit = Fit::Yes;
    for (key, member) in schema.members() {
        let number = member.value.as_f64();
        let keyword_fit = match (key, number) {
            ("type", _) => {
                let allowed = match member.value {
                    Value::Array(allowed) => allowed.iter().filter_map(Value::as_str).collect(),
                    one => Vec::from_iter(one.as_str()),
                };
                let allowed = allowed.iter().any(|name| types.contains(name));
                if allowed { Fit::Yes } else { Fit::Never }
            }
            (key, _) if ANNOTATIONS.contains(&key) => Fit::Yes,
            (key, Some(minimum)) if key == minimum_keyword && minimum <= lowest => Fit::Yes,
            (key, Some(minimum)) if key == minimum_keyword && minimum > highest => Fit::Never,
            (key, Some(maximum)) if key == maximum_keyword && maximum >= highest => Fit::Yes,
            (key, Some(maximum)) if key == maximum_keyword && maximum < lowest => Fit::Never,
            _ => Fit::Unproved,
        };

        fit = match (fit, keyword_fit) {
            (Fit::Never, _) | (_, Fit::Never) => Fit::Never,
            (Fit::Unproved, _) | (_, Fit::Unproved) => Fit::Unproved,
            _ => Fit::Yes,
        };
    }
    fit
}

/// The schema without references; `None` if it is recursive or large.
fn inlined(node: &Node<'_>, budget: &mut usize) -> Option<Value> {
    *budget = budget.checked_sub(1)?;
    let node = node.resolved().ok()?;
    Some(match node.value {
        Value::Object(_) => {
            let mut members = serde_json::Map::new();
            for (key, member) in node.members() {
                members.insert(key.to_owned(), inlined(&member, budget)?);
            }
            Value::Object(members)
        }
        Value::Array(_) => {
            let items = node.items().map(|item| inlined(&item, budget));
            json!(items.collect::<Option<Vec<_>>>()?)
        }
        scalar => scalar.clone(),
    })
}
