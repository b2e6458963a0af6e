//! Whether one version of a contract accepts every payload that another accepts.
//!
//! Invariant: the comparison is conservative. Anything that it cannot prove compatible is reported.

use serde_json::{Map, Value, json};
use shared_contract::schema::Schema;
use std::collections::BTreeSet;

const ANNOTATIONS: [&str; 11] = [
    "$comment",
    "$defs",
    "$id",
    "$schema",
    "default",
    "deprecated",
    "description",
    "examples",
    "readOnly",
    "title",
    "writeOnly",
];
const TYPES: [&str; 6] = ["array", "boolean", "null", "number", "object", "string"];

/// The limit on comparisons for one pair of schemas. Unions multiply them.
const MAX_STEPS: usize = 100_000;
const MAX_NESTED_COMPARISONS: usize = 64;

/// Which of two versions must accept the other's payloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// The next version accepts the payloads of the previous one.
    Backward,
    /// The previous version accepts the payloads of the next one.
    Forward,
}

/// Lists why a payload of one schema may be invalid under the other.
/// Empty if there is no such payload.
pub(crate) fn incompatibilities(
    previous: &Value,
    next: &Value,
    direction: Direction,
) -> Vec<String> {
    let (old, new, wording) = match direction {
        Direction::Backward => (previous, next, &BACKWARD),
        Direction::Forward => (next, previous, &FORWARD),
    };
    let mut comparison = Comparison { old, new, wording, assumed: BTreeSet::new(), steps: 0 };
    let mut found = comparison.compare(old, new, "");
    found.dedup();
    found
}

/// Describes each kind of difference as a change from the previous version to the next.
struct Wording {
    field: &'static str,
    any_value: &'static str,
    value: &'static str,
    alternative: &'static str,
    required: &'static str,
    keyword: &'static str,
}

const BACKWARD: Wording = Wording {
    field: "is no longer allowed",
    any_value: "is now restricted, but could be any value before",
    value: "no longer accepts",
    alternative: "has lost an alternative",
    required: "is now required",
    keyword: "has a new or changed",
};
const FORWARD: Wording = Wording {
    field: "is newly allowed",
    any_value: "can now be any value",
    value: "now accepts",
    alternative: "has a new alternative",
    required: "is no longer required",
    keyword: "has a removed or changed",
};

/// Checks that `new` accepts every payload of `old`. The forward direction swaps the versions.
struct Comparison<'a> {
    old: &'a Value,
    new: &'a Value,
    wording: &'static Wording,
    /// The `$ref` pairs being compared.
    /// A pair that recurs is assumed compatible, so that recursive schemas end.
    assumed: BTreeSet<(String, String)>,
    steps: usize,
}

impl Comparison<'_> {
    /// Lists why `new` may reject a value of `old`, at the payload's JSON pointer `at`. It reduces
    /// `old` to a single type, and then checks each keyword of `new` against it.
    fn compare(&mut self, old: &Value, new: &Value, at: &str) -> Vec<String> {
        let problem = |reason: &str| vec![problem(at, reason)];
        self.steps += 1;
        if *old == false || *new == true {
            return Vec::new();
        } else if *new == false {
            return problem(self.wording.field);
        } else if self.steps > MAX_STEPS || self.assumed.len() > MAX_NESTED_COMPARISONS {
            return problem("is too complex to compare");
        }

        if old.get("$ref").is_some() || new.get("$ref").is_some() {
            let pair = (old.to_string(), new.to_string());
            if !self.assumed.insert(pair.clone()) {
                return Vec::new();
            }
            let found = match (resolved(self.old, old), resolved(self.new, new)) {
                (Some(old), Some(new)) => self.compare(&old, &new, at),
                _ => problem("has a `$ref` that cannot be compared"),
            };
            self.assumed.remove(&pair);
            return found;
        }

        if let Some(values) = enumerated_values(old) {
            let rejected = values.iter().find(|value| !accepts(self.new, new, value));
            return rejected.map_or_else(Vec::new, |value| {
                problem(&format!("{} {value}", self.wording.value))
            });
        }

        if let Some(branches) = branches(old) {
            return branches.iter().flat_map(|branch| self.compare(branch, new, at)).collect();
        }

        // Compare each of several types separately.
        let kinds = types(old);
        let [kind] = kinds[..] else {
            let each = kinds
                .iter()
                .filter_map(|kind| merged(&json!({"type": kind}), &without(old, "type")));
            let found: Vec<_> = each.flat_map(|branch| self.compare(&branch, new, at)).collect();
            // Report one reason instead of one for each type.
            return if *old == true && !found.is_empty() {
                problem(self.wording.any_value)
            } else {
                found
            };
        };

        if let Some(branches) = branches(new) {
            return self.compare_with_union(old, &branches, new.get("oneOf").is_some(), at);
        }
        if !allows(new, kind) {
            return problem(&format!("{} the type {kind}", self.wording.value));
        }

        let keywords = new.as_object().into_iter().flatten();
        keywords
            .flat_map(|(keyword, value)| self.check_keyword(old, new, kind, (keyword, value), at))
            .collect()
    }

    /// One of the new union's branches must accept everything; in a `oneOf`, the others must accept
    /// nothing.
    fn compare_with_union(
        &mut self,
        old: &Value,
        branches: &[Value],
        exclusive: bool,
        at: &str,
    ) -> Vec<String> {
        let is_disjoint = |branch: &&Value| {
            resolved(self.new, branch).is_some_and(|branch| disjoint(old, &branch))
        };
        let candidates: Vec<_> = branches.iter().filter(|branch| !is_disjoint(branch)).collect();
        if exclusive && candidates.len() > 1 {
            return vec![problem(at, "may match several alternatives of `oneOf`")];
        }
        let results = candidates.into_iter().map(|branch| self.compare(old, branch, at));
        results.min_by_key(Vec::len).unwrap_or_else(|| vec![problem(at, self.wording.alternative)])
    }

    /// Lists why a value of `old`, whose type is `kind`, may violate one keyword of `new`.
    fn check_keyword(
        &mut self,
        old: &Value,
        new: &Value,
        kind: &str,
        (keyword, value): (&str, &Value),
        at: &str,
    ) -> Vec<String> {
        let any = Value::Bool(true);
        let undeclared_field_schema = |schema: &Value| match schema.get("patternProperties") {
            Some(_) => any.clone(),
            None => schema.get("additionalProperties").unwrap_or(&any).clone(),
        };

        let number = |keyword: &str| old.get(keyword).and_then(Value::as_f64);
        let bound = value.as_f64().unwrap_or_default();

        let holds = match keyword {
            _ if keyword == "type" || is_annotation(keyword) || !applies(keyword, kind) => true,
            "required" => {
                let names = value.as_array().into_iter().flatten().filter_map(Value::as_str);
                let added = names.filter(|name| !requires(old, name));
                return added
                    .map(|name| problem(&format!("{at}/{name}"), self.wording.required))
                    .collect();
            }
            "properties" => {
                let fields = value.as_object().into_iter().flatten();
                let before = |name: &str| {
                    old["properties"]
                        .get(name)
                        .cloned()
                        .unwrap_or_else(|| undeclared_field_schema(old))
                };
                return fields
                    .flat_map(|(name, field)| {
                        self.compare(&before(name), field, &format!("{at}/{name}"))
                    })
                    .collect();
            }
            "additionalProperties"
                if old.get("patternProperties") == new.get("patternProperties") =>
            {
                let fields = old["properties"].as_object().into_iter().flatten();
                let removed = fields.filter(|(name, _)| new["properties"].get(name).is_none());
                let others = ("*", old.get(keyword).unwrap_or(&any));
                let all = removed.map(|(name, field)| (name.as_str(), field)).chain([others]);
                return all
                    .flat_map(|(name, field)| self.compare(field, value, &format!("{at}/{name}")))
                    .collect();
            }
            "items" if old.get("prefixItems") == new.get("prefixItems") => {
                return self.compare(old.get(keyword).unwrap_or(&any), value, &format!("{at}/*"));
            }
            "additionalProperties" | "items" => *value == true,
            "minimum" => [number(keyword), number("exclusiveMinimum")]
                .into_iter()
                .flatten()
                .any(|old| old >= bound),
            "maximum" => [number(keyword), number("exclusiveMaximum")]
                .into_iter()
                .flatten()
                .any(|old| old <= bound),
            "exclusiveMinimum" => {
                number(keyword).is_some_and(|old| old >= bound)
                    || number("minimum").is_some_and(|old| old > bound)
            }
            "exclusiveMaximum" => {
                number(keyword).is_some_and(|old| old <= bound)
                    || number("maximum").is_some_and(|old| old < bound)
            }
            "minLength" | "minItems" | "minProperties" => number(keyword).unwrap_or(0.0) >= bound,
            "maxLength" | "maxItems" | "maxProperties" => {
                number(keyword).is_some_and(|old| old <= bound)
            }
            // These depend on the keywords beside them.
            "unevaluatedProperties"
            | "unevaluatedItems"
            | "then"
            | "else"
            | "minContains"
            | "maxContains" => {
                without(old, "description") == without(new, "description")
                    && self.old.get("$defs") == self.new.get("$defs")
            }
            // Any other keyword must be unchanged, as must the definitions that it may refer to.
            _ => {
                old.get(keyword) == Some(value)
                    && (!value.to_string().contains("\"$ref\"")
                        || self.old.get("$defs") == self.new.get("$defs"))
            }
        };

        Vec::from_iter(
            (!holds).then(|| problem(at, &format!("{} `{keyword}`", self.wording.keyword))),
        )
    }
}

fn problem(at: &str, reason: &str) -> String {
    format!("{} {reason}", if at.is_empty() { "the payload" } else { at })
}

fn is_annotation(keyword: &str) -> bool {
    ANNOTATIONS.contains(&keyword) || keyword.starts_with("x-")
}

/// Whether a keyword constrains values of this type.
fn applies(keyword: &str, kind: &str) -> bool {
    match keyword {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => {
            matches!(kind, "number" | "integer")
        }
        "minLength" | "maxLength" | "pattern" | "format" => kind == "string",
        "items" | "prefixItems" | "minItems" | "maxItems" | "uniqueItems" | "contains" => {
            kind == "array"
        }
        "required"
        | "properties"
        | "additionalProperties"
        | "patternProperties"
        | "propertyNames"
        | "minProperties"
        | "maxProperties" => kind == "object",
        _ => true,
    }
}

fn types(schema: &Value) -> Vec<&str> {
    match schema.get("type") {
        Some(Value::Array(kinds)) => kinds.iter().filter_map(Value::as_str).collect(),
        Some(kind) => kind.as_str().into_iter().collect(),
        None => TYPES.to_vec(),
    }
}

fn allows(schema: &Value, kind: &str) -> bool {
    types(schema)
        .iter()
        .any(|allowed| *allowed == kind || (*allowed, kind) == ("number", "integer"))
}

fn requires(schema: &Value, name: &str) -> bool {
    schema["required"]
        .as_array()
        .is_some_and(|names| names.iter().any(|candidate| candidate == name))
}

fn enumerated_values(schema: &Value) -> Option<&[Value]> {
    schema.get("const").map(std::slice::from_ref).or_else(|| Some(schema.get("enum")?.as_array()?))
}

/// Whether no value can satisfy both: their types differ, or a required field tells them apart.
fn disjoint(one: &Value, other: &Value) -> bool {
    let shares_a_type = |a: &Value, b: &Value| types(a).iter().any(|kind| allows(b, kind));
    let tells_apart = |a: &Value, b: &Value| {
        let mut required = a["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
        required.any(|name| {
            match (enumerated_values(&a["properties"][name]), b["properties"].get(name)) {
                (Some(ours), Some(theirs)) => enumerated_values(theirs)
                    .is_some_and(|theirs| !ours.iter().any(|value| theirs.contains(value))),
                (_, None) => {
                    b["additionalProperties"] == false && b.get("patternProperties").is_none()
                }
                _ => false,
            }
        })
    };

    let objects = types(one) == ["object"];
    !(shares_a_type(one, other) || shares_a_type(other, one))
        || (objects && (tells_apart(one, other) || tells_apart(other, one)))
}

fn without(schema: &Value, keyword: &str) -> Value {
    let mut keywords = schema.as_object().cloned().unwrap_or_default();
    keywords.remove(keyword);
    keywords.into()
}

/// Both schemas as one, if `beside` adds at most a type to `schema`.
fn merged(beside: &Value, schema: &Value) -> Option<Value> {
    if *schema == false {
        return Some(false.into());
    }

    let mut keywords: Map<_, _> = schema.as_object().cloned().unwrap_or_default();
    for (keyword, value) in
        beside.as_object()?.iter().filter(|(keyword, _)| !is_annotation(keyword))
    {
        if keyword != "type"
            || keywords.insert(keyword.clone(), value.clone()).is_some_and(|own| own != *value)
        {
            return None;
        }
    }
    Some(keywords.into())
}

/// The schema with its `$ref` replaced by the target in `root`; `None` if that is not possible.
fn resolved(root: &Value, schema: &Value) -> Option<Value> {
    match schema.get("$ref") {
        Some(target) => {
            merged(&without(schema, "$ref"), root.pointer(target.as_str()?.strip_prefix('#')?)?)
        }
        None => Some(schema.clone()),
    }
}

/// The alternatives of a union, each merged with the keywords beside the union.
fn branches(schema: &Value) -> Option<Vec<Value>> {
    let keyword = ["anyOf", "oneOf"].into_iter().find(|keyword| schema.get(keyword).is_some())?;
    let beside = without(schema, keyword);
    schema[keyword].as_array()?.iter().map(|branch| merged(&beside, branch)).collect()
}

/// Whether a subschema of `root` accepts `value`.
fn accepts(root: &Value, schema: &Value, value: &Value) -> bool {
    let wrapper =
        json!({"$defs": root.get("$defs").unwrap_or(&json!({})), "properties": {"value": schema}});
    Schema::compile(&wrapper.to_string())
        .is_ok_and(|schema| schema.check(&json!({"value": value})).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(schema: &str) -> Value {
        let schema: Value = serde_json::from_str(schema).unwrap();
        json!({"type": "object", "properties": {"x": schema}, "additionalProperties": false,
               "$defs": {"tree": {"type": "array", "items": {"$ref": "#/$defs/tree"}}}})
    }

    #[test]
    fn a_wider_schema_is_compatible_and_a_narrower_one_is_not() {
        let variant = |kind: &str| {
            format!(
                r#"{{"type":"object","required":["k"],"properties":{{"k":{{"const":"{kind}"}}}}}}"#
            )
        };
        let (one, two) = (
            format!(r#"{{"oneOf":[{}]}}"#, variant("a")),
            format!(r#"{{"oneOf":[{},{}]}}"#, variant("b"), variant("a")),
        );

        for (narrow, wide, reason) in [
            (
                r#"{"type":"integer"}"#,
                r#"{"type":"number"}"#,
                "/x no longer accepts the type number",
            ),
            (
                r#"{"type":"string"}"#,
                r#"{"anyOf":[{"type":"string"},{"type":"null"}]}"#,
                "/x no longer accepts the type null",
            ),
            (r#"{"enum":["a"]}"#, r#"{"enum":["a","b"]}"#, "/x no longer accepts \"b\""),
            (
                r#"{"type":"string","maxLength":3}"#,
                r#"{"type":"string","maxLength":4}"#,
                "/x has a new or changed `maxLength`",
            ),
            (
                r#"{"type":"number","exclusiveMinimum":0}"#,
                r#"{"type":"number","minimum":0}"#,
                "/x has a new or changed `exclusiveMinimum`",
            ),
            (
                r#"{"type":"string","format":"uuid"}"#,
                r#"{"type":"string"}"#,
                "/x has a new or changed `format`",
            ),
            (
                r#"{"type":"object","required":["a"]}"#,
                r#"{"type":"object"}"#,
                "/x/a is now required",
            ),
            (
                r#"{"type":"object","additionalProperties":false}"#,
                r#"{"type":"object","properties":{"a":true},"additionalProperties":false}"#,
                "/x/a is no longer allowed",
            ),
            (
                r#"{"type":"object","properties":{"a":false}}"#,
                r#"{"type":"object"}"#,
                "/x/a is no longer allowed",
            ),
            (
                r#"{"type":"array","items":{"type":"array","items":false}}"#,
                r##"{"$ref":"#/$defs/tree"}"##,
                "/x/*/* is no longer allowed",
            ),
            (&one, &two, "/x has lost an alternative"),
        ] {
            let (narrow, wide) = (field(narrow), field(wide));
            for (old, new) in [(&narrow, &wide), (&narrow, &narrow), (&wide, &wide)] {
                assert_eq!(
                    incompatibilities(old, new, Direction::Backward),
                    [""; 0],
                    "{old} to {new}"
                );
            }
            assert_eq!(incompatibilities(&wide, &narrow, Direction::Backward), [reason]);
        }
    }

    #[test]
    fn reports_unprovable_compatibility() {
        for (old, new) in [
            (
                r#"{"type":"integer"}"#,
                r#"{"oneOf":[{"type":"integer"},{"type":"number","minimum":5}]}"#,
            ),
            (r#"{"type":"string","pattern":"^a"}"#, r#"{"type":"string","pattern":"^a|^b"}"#),
            (r#"{"type":"string"}"#, r#"{"type":"string","not":{"const":"a"}}"#),
            (r#"{"type":"string"}"#, r#"{"type":"string","enum":["a"]}"#),
        ] {
            assert_eq!(
                incompatibilities(&field(old), &field(new), Direction::Backward).len(),
                1,
                "{new}"
            );
        }
    }
}
