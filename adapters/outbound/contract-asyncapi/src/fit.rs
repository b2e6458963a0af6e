//! Checks whether every value from a source (an input, a literal or the executor's context)
//! satisfies the schema of the message field that it is bound to.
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
    /// A field of the runtime's context.
    pub(crate) fn context(field: &str) -> Self {
        match field {
            "nowMs" | "deadlineMs" => Self::Integer(0),
            "contractDigest" => Self::Text(64, 64),
            "operationId" => Self::Text(66, 66),
            _ => Self::Text(1, usize::MAX),
        }
    }

    pub(crate) fn fits(&self, model: &Model<'_>, destination: &Node<'a>) -> Fit {
        match self {
            Self::Schema(source) => {
                let identities = [source, destination].map(|schema| model.schemas.identity(schema));
                // An integer can also be a number, so treat the two types alike.
                let kind = |schema| match kind(schema) {
                    Some("integer") => Some("number"),
                    kind => kind,
                };

                let one = kind(source);
                let other = kind(destination);
                match identities {
                    [Ok(one), Ok(other)] if one == other => Fit::Yes,
                    _ if one.is_some() && other.is_some() && one != other => Fit::Never,
                    _ => Fit::Unproved,
                }
            }
            Self::Text(least, most) => bounded(
                destination,
                &["string"],
                ["minLength", "maxLength"],
                [*least as f64, *most as f64],
            ),
            Self::Integer(least) => bounded(
                destination,
                &["integer", "number"],
                ["minimum", "maximum"],
                [*least as f64, 9_007_199_254_740_991.0],
            ),
            Self::Literal(value) => {
                let mut left = MAX_VALUES;
                let Some(schema) = inlined(destination, &mut left) else {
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
fn kind<'a>(schema: &Node<'a>) -> Option<&'a str> {
    schema.resolved().ok()?.text("type")
}

/// Whether all values between two bounds are of these types and within the schema's own bounds.
fn bounded(destination: &Node<'_>, types: &[&str], keys: [&str; 2], bounds: [f64; 2]) -> Fit {
    let Ok(schema) = destination.resolved() else {
        return Fit::Unproved;
    };

    let mut fit = Fit::Yes;
    for (key, member) in schema.members() {
        let number = member.value.as_f64();
        let this = match (key, number) {
            ("type", _) => {
                let allowed = match member.value {
                    Value::Array(allowed) => allowed.iter().filter_map(Value::as_str).collect(),
                    one => Vec::from_iter(one.as_str()),
                };
                let allowed = allowed.iter().any(|name| types.contains(name));
                if allowed { Fit::Yes } else { Fit::Never }
            }
            (key, _) if ANNOTATIONS.contains(&key) => Fit::Yes,
            (key, Some(least)) if key == keys[0] => within(least <= bounds[0], least > bounds[1]),
            (key, Some(most)) if key == keys[1] => within(most >= bounds[1], most < bounds[0]),
            _ => Fit::Unproved,
        };

        fit = match (fit, this) {
            (Fit::Never, _) | (_, Fit::Never) => Fit::Never,
            (Fit::Unproved, _) | (_, Fit::Unproved) => Fit::Unproved,
            _ => Fit::Yes,
        };
    }
    fit
}

fn within(always: bool, never: bool) -> Fit {
    match (always, never) {
        (true, _) => Fit::Yes,
        (_, true) => Fit::Never,
        _ => Fit::Unproved,
    }
}

/// The schema without references; `None` if it is recursive or large.
fn inlined(node: &Node<'_>, left: &mut usize) -> Option<Value> {
    *left = left.checked_sub(1)?;
    let node = node.resolved().ok()?;
    Some(match node.value {
        Value::Object(_) => {
            let mut members = serde_json::Map::new();
            for (key, member) in node.members() {
                members.insert(key.to_owned(), inlined(&member, left)?);
            }
            Value::Object(members)
        }
        Value::Array(_) => {
            let items = node.items().map(|item| inlined(&item, left));
            json!(items.collect::<Option<Vec<_>>>()?)
        }
        scalar => scalar.clone(),
    })
}
