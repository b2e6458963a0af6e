//! Lints a schema for mistakes that a validator would accept.
//!
//! A misspelled keyword is rejected, because a validator ignores it. So is an object that accepts
//! any field, because a misspelled field would then reach the topic.

use crate::Findings;
use serde_json::{Map, Value};

pub(crate) const DIALECT: &str = "https://json-schema.org/draft/2020-12/schema";

/// Keywords whose value is one schema.
pub(crate) const ONE: [&str; 11] = [
    "additionalProperties",
    "contains",
    "contentSchema",
    "else",
    "if",
    "items",
    "not",
    "propertyNames",
    "then",
    "unevaluatedItems",
    "unevaluatedProperties",
];
/// Keywords whose value is a list of schemas.
pub(crate) const LIST: [&str; 4] = ["allOf", "anyOf", "oneOf", "prefixItems"];
/// Keywords whose value is an object of schemas by name.
pub(crate) const NAMED: [&str; 4] =
    ["$defs", "dependentSchemas", "patternProperties", "properties"];
/// All others of Draft 2020-12.
const PLAIN: &str = "\
    $anchor $comment $dynamicAnchor $dynamicRef $id $ref $schema $vocabulary const contentEncoding \
    contentMediaType default dependentRequired deprecated description enum examples exclusiveMaximum \
    exclusiveMinimum format maxContains maxItems maxLength maxProperties maximum minContains minItems \
    minLength minProperties minimum multipleOf pattern readOnly required title type uniqueItems \
    writeOnly";

/// Lints one schema document.
pub(crate) fn review(document: &str) -> Result<(), Findings> {
    let schema: Value =
        serde_json::from_str(document).map_err(|error| Findings::from(error.to_string()))?;
    let mut found = Vec::new();
    if schema["$schema"] != DIALECT {
        found.push(format!("`$schema` must be \"{DIALECT}\""));
    }

    if schema["type"] != "object" {
        found.push(
            "`type` must be \"object\" at the top level, because every payload is a JSON object"
                .to_owned(),
        );
    }

    // A schema that closes a composed object as a whole must leave its parts open.
    let allows_open_objects = document.contains("\"unevaluatedProperties\"");
    walk(&schema, "", allows_open_objects, &mut found);
    Findings(found).or(())
}

/// Adds the mistakes in a schema and its subschemas to `found`. `at` is the schema's JSON pointer.
fn walk(schema: &Value, at: &str, allows_open_objects: bool, found: &mut Vec<String>) {
    let Value::Object(keywords) = schema else {
        return;
    };

    if keywords.is_empty() {
        found.push(format!(
            "{at}: empty schema; specify a type, or write `true` to allow any value"
        ));
    }

    if !allows_open_objects && is_open(keywords) {
        let place = if at.is_empty() { "top level" } else { at };
        found.push(format!(
            "{place}: the object accepts undeclared properties; add `\"additionalProperties\": false`, or for a map \
             set it to the schema of the values"
        ));
    }

    for (keyword, value) in keywords {
        let below = format!("{at}/{keyword}");
        let name = keyword.as_str();

        if ONE.contains(&name) {
            walk(value, &below, allows_open_objects, found);
        } else if LIST.contains(&name) {
            for (index, one) in value.as_array().into_iter().flatten().enumerate() {
                walk(one, &format!("{below}/{index}"), allows_open_objects, found);
            }
        } else if NAMED.contains(&name) {
            for (member, one) in value.as_object().into_iter().flatten() {
                walk(one, &format!("{below}/{member}"), allows_open_objects, found);
            }
        } else if !is_known(name) {
            let fix = nearest_keyword(name).map_or_else(
                || "fix the spelling".to_owned(),
                |keyword| format!("write `{keyword}`"),
            );
            found.push(format!(
                "{below}: unknown JSON Schema keyword; {fix}, or prefix a custom keyword with `x-`"
            ));
        }
    }
}

/// Whether a keyword belongs to Draft 2020-12 or is marked as custom.
pub(crate) fn is_known(name: &str) -> bool {
    keywords().any(|word| word == name) || name.starts_with("x-")
}

/// The keyword that an unknown one is probably a misspelling of.
pub(crate) fn nearest_keyword(name: &str) -> Option<&'static str> {
    // Draft-04 and OpenAPI define these annotations.
    if matches!(name, "id" | "example" | "$schema") {
        return None;
    }
    // With two edits, a short name would resemble too many keywords.
    let edits = if name.len() > 5 { 2 } else { 1 };
    let name = name.to_lowercase();
    let similar = keywords().filter(|word| word.len().abs_diff(name.len()) <= edits);
    let distances = similar.map(|word| (strsim::osa_distance(&name, &word.to_lowercase()), word));
    distances.min().filter(|(distance, _)| *distance <= edits).map(|(_, word)| word)
}

fn keywords() -> impl Iterator<Item = &'static str> {
    PLAIN.split(' ').chain(ONE).chain(LIST).chain(NAMED)
}

/// Whether a schema describes an object and does not restrict its undeclared properties.
fn is_open(keywords: &Map<String, Value>) -> bool {
    let object = keywords.contains_key("properties")
        || keywords.get("type").is_some_and(|kind| kind == "object");
    // `additionalProperties` decides the matter. With the others, each alternative or target is
    // checked separately.
    let settled = ["additionalProperties", "oneOf", "anyOf", "$ref"];
    object && !settled.iter().any(|keyword| keywords.contains_key(*keyword))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_likely_mistakes() {
        let Findings(found) = review(
            r#"{"type":"array","requird":["a"],"properties":{"a":{"maxlength":3},"b":{},"c":{"type":"object"}},
                "additionalProperties":false,"x-owner":"shop"}"#,
        )
        .expect_err("wrong");

        for place in [
            "`$schema`",
            "`type`",
            "/requird",
            "/properties/a/maxlength",
            "/properties/b:",
            "/properties/c:",
        ] {
            assert!(found.iter().any(|one| one.starts_with(place)), "{place}: {found:#?}");
        }
        assert_eq!(found.len(), 6, "{found:#?}");
    }

    #[test]
    fn parts_of_a_closed_whole_may_be_open() {
        let schema = format!(
            r##"{{"$schema":"{DIALECT}","type":"object","allOf":[{{"$ref":"#/$defs/a"}}],
                 "unevaluatedProperties":false,"$defs":{{"a":{{"properties":{{"a":true}}}}}}}}"##
        );
        assert_eq!(review(&schema), Ok(()));
    }
}
