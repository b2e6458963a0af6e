//! Converts a JSON Schema that a tool wrote (Pydantic, zod, draft-04 to 2020-12) into the dialect
//! of contracts.
//!
//! Invariant: every change is reported.
//! The only one that makes the schema stricter is *closing* an object, which forbids undeclared
//! fields. Throughout, `at` is the JSON pointer of the subschema being converted.

use super::Draft;
use super::bundle::{Bundle, Target};
use super::notes::Notes;
use crate::Findings;
use crate::review::{DIALECT, LIST, NAMED, ONE, is_known, nearest_keyword, review};
use serde_json::{Map, Value, json};
use shared_contract::json;
use shared_contract::schema::Schema;
use std::collections::BTreeSet;
use std::path::Path;

/// A time of day whose zone is optional; the format `time` requires one.
const TIME: &str = r"^([01][0-9]|2[0-3]):[0-5][0-9](:[0-6][0-9](\.[0-9]+)?)?(Z|[+-][0-9]{2}:[0-9]{2}(:[0-9]{2})?)?$";
/// An ISO 8601 duration; the format `duration` allows no sign, fraction or omitted unit.
const DURATION: &str = r"^[+-]?P([0-9.,]+[YMWD])*(T([0-9.,]+[HMS])+)?$";

/// Subschemas under these keywords describe a part of their parent's object, so closing them would
/// change its meaning.
const PARTIAL: [&str; 7] = ["allOf", "contains", "dependentSchemas", "else", "if", "not", "then"];

const USE_SAMPLE: &str = "if the file is a sample event, pass it with --sample instead of --schema";

type Keywords = Map<String, Value>;

/// Imports the text of the schema file at `path` as the contract version `stem` (`NAME.vN`). With
/// `open`, no object is closed.
pub(crate) fn from_schema(
    stem: String,
    path: &Path,
    text: &str,
    open: bool,
) -> Result<Draft, Findings> {
    let schema = json::read(text.as_bytes(), json::MAXIMUM_DEPTH)
        .map_err(|error| Findings::from(format!("the schema is {}", error.in_schema())))?;
    let import = |bundle| Import { open, bundle, ..Import::default() };

    // A reference that looks like a file can name an `$id` within the schema, so other files are
    // the second choice.
    let drafted = draft(&stem, schema.clone(), import(None)).or_else(|_| {
        let bundle = Bundle::new(path, text.len(), schema.clone());
        draft(&stem, schema.clone(), import(Some(bundle)))
    });
    let Some(root) = schema.as_object().filter(|root| !declares_fields(root)) else {
        return drafted;
    };

    match drafted {
        Ok(mut draft) => {
            draft.notes.push(format!(
                "top level: warning: the schema declares no fields under `properties`, so the contract accepts any \
                 field; {USE_SAMPLE}"
            ));
            Ok(draft)
        }
        // A sample's own field can be called `type` or `items`.
        Err(Findings(found))
            if !root.contains_key("$schema") && !root.keys().all(|name| is_known(name)) =>
        {
            Err(Findings([found, vec![USE_SAMPLE.to_owned()]].concat()))
        }
        Err(found) => Err(found),
    }
}

fn declares_fields(root: &Keywords) -> bool {
    let keywords = [
        "$ref",
        "additionalProperties",
        "allOf",
        "anyOf",
        "if",
        "oneOf",
        "patternProperties",
        "properties",
        "unevaluatedProperties",
    ];
    keywords.iter().any(|keyword| root.contains_key(*keyword))
}

fn draft(stem: &str, mut schema: Value, mut import: Import) -> Result<Draft, Findings> {
    let Some(root) = schema.as_object_mut() else {
        return Err("the schema must be a JSON object".to_owned().into());
    };

    let dialect = root.remove("$schema");
    if dialect.as_ref().is_none_or(|dialect| dialect != DIALECT) {
        import.note("", "set `$schema` to Draft 2020-12");
    }

    let dialect = dialect.as_ref().and_then(Value::as_str).unwrap_or_default();
    import.ignores_ref_siblings = dialect.contains("draft-0");
    match root.remove("type") {
        None => {
            import.note("", "added `\"type\": \"object\"`, because a payload is always an object")
        }
        Some(kind) if kind == "object" => {}
        Some(kind) => {
            return Err(format!(
                "the schema has the type {kind}, but a payload must be an object; wrap the value in a model with one field"
            )
            .into());
        }
    }

    import.convert(&mut schema, "");
    import.add_parts(&mut schema)?;
    schema["type"] = "object".into();
    import.close_objects(&mut schema);

    let text = render(schema);
    super::admit(&text)?;
    Schema::compile(&text)?;
    review(&text)?;
    Ok(Draft {
        stem: stem.to_owned(),
        destination: None,
        aggregate: None,
        schema: text,
        notes: import.notes.lines(),
    })
}

#[derive(Default)]
struct Import {
    /// Before draft 2019-09, keywords next to `$ref` have no effect.
    ignores_ref_siblings: bool,
    /// Whether objects that do not say otherwise accept undeclared fields.
    open: bool,
    /// Resolves references to other files. If it is `None`, references must stay within the schema.
    bundle: Option<Bundle>,
    notes: Notes,
    /// The references that cannot be resolved.
    errors: BTreeSet<String>,
}

impl Import {
    fn note(&mut self, at: &str, change: impl Into<String>) {
        self.notes.add(at, change);
    }

    /// Converts the parts of other files that references lead to, each by its own draft, and adds
    /// them to `$defs`.
    fn add_parts(&mut self, root: &mut Value) -> Result<(), Findings> {
        while let Some(mut part) = self.bundle.as_mut().and_then(Bundle::next_part) {
            let at = format!("/$defs/{}", part.name);
            self.note(&at, format!("copied from {}", part.reference));
            self.ignores_ref_siblings = part.dialect.contains("draft-0");
            self.convert(&mut part.schema, &at);
            let definitions = &mut root["$defs"];
            if !definitions.is_null() && !definitions.is_object() {
                return Err("`$defs` must be an object".to_owned().into());
            }
            definitions[&part.name] = part.schema;
        }
        Findings(Vec::from_iter(std::mem::take(&mut self.errors))).or(())
    }

    /// Points a `$ref` at its target's place in the converted schema.
    fn relink(&mut self, keywords: &mut Keywords, at: &str) {
        if self.bundle.as_ref().is_some_and(Bundle::is_in_part) {
            // An id would change what `#` means, and the anchors of two files can collide.
            keywords.retain(|name, _| name != "$id" && name != "$anchor");
            if keywords.contains_key("$dynamicRef") {
                self.errors.insert(format!(
                    "{at}: a `$dynamicRef` in another file cannot be bundled; use `$ref`"
                ));
            }
        }

        let Some(Value::String(reference)) = keywords.get_mut("$ref") else {
            return;
        };

        match self.bundle.as_mut().map(|bundle| bundle.resolve(reference)) {
            None => *reference = follow_renames(reference),
            Some(Ok(Target::Root(fragment))) => *reference = follow_renames(&fragment),
            Some(Ok(Target::Definition(name))) => *reference = format!("#/$defs/{name}"),
            Some(Err(error)) => drop(self.errors.insert(error)),
        }
    }

    fn convert(&mut self, schema: &mut Value, at: &str) {
        let Some(keywords) = schema.as_object_mut() else {
            return;
        };

        self.upgrade(keywords, at);
        self.relink(keywords, at);
        self.warn(keywords, at);
        self.convert_patterns_and_formats(keywords, at);

        keywords.retain(|name, _| {
            let keep = is_known(name) && name != "$schema";
            if !keep {
                let note = match nearest_keyword(name) {
                    Some(keyword) => format!(
                        "warning: removed the unknown keyword `{name}`, \
                         so its rule is not enforced; did you mean `{keyword}`?"
                    ),
                    None => {
                        format!("removed `{name}`, which is not a keyword that contracts support")
                    }
                };
                self.note(at, note);
            }
            keep
        });

        if keywords.is_empty() && !at.is_empty() {
            self.note(at, "wrote the empty schema as `true`; it allows any value");
            *schema = true.into();
        }

        for (_, below, child) in children(schema, at) {
            self.convert(child, &below);
        }
    }

    /// Replaces the keywords of earlier drafts and of OpenAPI 3.0.
    fn upgrade(&mut self, keywords: &mut Keywords, at: &str) {
        if self.ignores_ref_siblings && keywords.get("$ref").is_some_and(Value::is_string) {
            let kept = ["$ref", "$defs", "definitions", "title", "description"];
            let count = keywords.len();
            keywords.retain(|name, _| kept.contains(&name.as_str()));
            if keywords.len() < count {
                self.note(at, "removed keywords next to `$ref`, which the original draft ignores");
            }
        }

        let mut rename = |keywords: &mut Keywords, old: &str, new: &str| {
            if let Some(value) = keywords.remove(old) {
                match (keywords.get_mut(new), value) {
                    (Some(Value::Object(known)), Value::Object(more)) => known.extend(more),
                    (_, value) => drop(keywords.insert(new.to_owned(), value)),
                }
                self.note(at, format!("renamed `{old}` to `{new}`"));
            }
        };
        rename(keywords, "definitions", "$defs");

        if keywords.get("items").is_some_and(Value::is_array) {
            rename(keywords, "items", "prefixItems");
            rename(keywords, "additionalItems", "items");
        }

        for (flag, bound) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
            if keywords.get(flag).is_some_and(Value::is_boolean)
                && keywords.remove(flag) == Some(true.into())
            {
                rename(keywords, bound, flag);
            }
        }

        if let Some(Value::Object(dependencies)) = keywords.remove("dependencies") {
            for (name, rule) in dependencies {
                let keyword =
                    if rule.is_array() { "dependentRequired" } else { "dependentSchemas" };
                if let Value::Object(rules) = keywords.entry(keyword).or_insert_with(|| json!({})) {
                    rules.insert(name, rule);
                }
            }
            self.note(at, "split `dependencies` into `dependentRequired` and `dependentSchemas`");
        }

        if !at.is_empty() && keywords.remove("nullable") == Some(true.into()) {
            let schema = std::mem::take(keywords);
            keywords.insert("anyOf".to_owned(), json!([schema, {"type": "null"}]));
            self.note(at, "replaced `nullable` with an `anyOf` that allows null");
        }
    }

    /// Warns about rules that a model's own validator can apply more leniently than a contract
    /// does.
    fn warn(&mut self, keywords: &Keywords, at: &str) {
        let text =
            |keyword: &str| keywords.get(keyword).and_then(Value::as_str).unwrap_or_default();
        let fractional = keywords
            .get("multipleOf")
            .and_then(Value::as_f64)
            .is_some_and(|step| step.fract() != 0.0);
        let is_flags = |values: &Vec<Value>| {
            values.len() > 1
                && values.iter().all(|value| value.as_u64().is_some_and(u64::is_power_of_two))
        };

        for (applies, warning) in [
            (
                text("pattern").contains(r"\w"),
                r"warning: `\w` matches only ASCII here, but any letter in Python",
            ),
            (
                text("format") == "password",
                "warning: a secret is serialized as asterisks, which must satisfy the field's rules",
            ),
            (
                text("format") == "regex",
                "warning: the format `regex` rejects syntax that is specific to Python",
            ),
            (
                fractional,
                "warning: `multipleOf` is exact, so a rounding error of a float will be rejected",
            ),
            (
                keywords.get("enum").and_then(Value::as_array).is_some_and(is_flags),
                "warning: if these values are flags, their combinations will be rejected",
            ),
        ] {
            if applies {
                self.note(at, warning);
            }
        }
    }

    /// Keeps the formats and patterns that every client checks alike and that the tools'
    /// serializers satisfy.
    fn convert_patterns_and_formats(&mut self, keywords: &mut Keywords, at: &str) {
        let compiles = |keyword: &str, value: &Value| {
            Schema::compile(&json!({keyword: value}).to_string()).is_ok()
        };
        if let Some(pattern) = keywords.get("pattern") {
            // Go's and Java's engines lack the emoji properties.
            let emoji = pattern.as_str().is_some_and(|text| text.contains(r"\p{E"));
            if emoji || !compiles("pattern", pattern) {
                keywords.remove("pattern");
                self.note(at, "removed a `pattern` that not every client can run, such as one with look-around");
            }
        }

        let Some(format) = keywords.get("format").and_then(Value::as_str).map(str::to_owned) else {
            return;
        };

        let has_pattern = keywords.contains_key("pattern");
        let change = match format.as_str() {
            _ if !compiles("format", &format.as_str().into()) => {
                format!("removed the unknown format `{format}`")
            }
            "time" | "date-time" | "duration" if has_pattern => {
                format!(
                    "removed the format `{format}`, which is stricter than the field's own pattern"
                )
            }
            "time" | "duration" => {
                let pattern = if format == "time" { TIME } else { DURATION };
                keywords.insert("pattern".to_owned(), pattern.into());
                format!(
                    "replaced the format `{format}` with a pattern that accepts what serializers write"
                )
            }
            "date-time" => {
                let warning = "warning: a date-time without a time zone will be rejected; use time zone aware values";
                return self.note(at, warning);
            }
            "email" | "uri" | "hostname" => {
                let warning = "warning: the format rejects non-ASCII and unescaped special characters; remove \
                    `format` if the field can contain them";
                return self.note(at, warning);
            }
            _ => return,
        };

        keywords.remove("format");
        self.note(at, change);
    }

    /// Gives every object an explicit `additionalProperties`.
    fn close_objects(&mut self, root: &mut Value) {
        // A definition that describes only part of an object must stay open.
        // Each pass may find more of them.
        let mut partial_schemas = BTreeSet::new();
        loop {
            let before = partial_schemas.len();
            find_partial_schemas(root, "", false, &mut partial_schemas);
            if partial_schemas.len() == before {
                break;
            }
        }
        self.close(root, "", &partial_schemas);
    }

    fn close(&mut self, schema: &mut Value, at: &str, partial_schemas: &BTreeSet<String>) {
        let has = |keyword: &str| schema.get(keyword).is_some();
        let settled = ["additionalProperties", "unevaluatedProperties", "oneOf", "anyOf", "$ref"];

        if (has("properties") || schema.get("type").is_some_and(|kind| kind == "object"))
            && !settled.into_iter().any(has)
        {
            let composed = ["allOf", "if", "dependentSchemas"].into_iter().any(has);
            let open = self.open || composed || partial_schemas.contains(at) || !has("properties");
            schema["additionalProperties"] = open.into();

            self.note(
                at,
                if open {
                    "added `\"additionalProperties\": true`; \
                     the object accepts undeclared fields"
                } else {
                    "added `\"additionalProperties\": false`; a field that the schema omits will \
                     be rejected, so export the schema of what is serialized, \
                     with aliases and computed fields, or pass --open"
                },
            );
        }

        for (_, below, child) in children(schema, at) {
            self.close(child, &below, partial_schemas);
        }
    }
}

/// Collects the places of schemas that describe only some of an object's fields.
fn find_partial_schemas(
    schema: &mut Value,
    at: &str,
    is_partial: bool,
    partial_schemas: &mut BTreeSet<String>,
) {
    let is_partial = is_partial || partial_schemas.contains(at);
    let shares_fields = is_partial || schema.get("properties").is_some();
    if is_partial {
        partial_schemas.insert(at.to_owned());
    }
    if let Some(target) = schema.get("$ref").and_then(Value::as_str).filter(|_| shares_fields) {
        partial_schemas.insert(target.trim_start_matches('#').to_owned());
    }

    // Pydantic 1 wraps a described reference in an `allOf` of one.
    let wrapper = schema["allOf"].as_array().is_some_and(|all| all.len() == 1);
    for (keyword, below, child) in children(schema, at) {
        let part = match keyword {
            "anyOf" | "oneOf" => shares_fields,
            "allOf" if wrapper => shares_fields,
            keyword => PARTIAL.contains(&keyword),
        };
        find_partial_schemas(child, &below, part, partial_schemas);
    }
}

/// The direct subschemas, each with its keyword and JSON pointer.
fn children<'a>(schema: &'a mut Value, at: &str) -> Vec<(&'a str, String, &'a mut Value)> {
    let mut found = Vec::new();
    for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
        let (keyword, below) = (keyword.as_str(), format!("{at}/{keyword}"));
        if ONE.contains(&keyword) {
            found.push((keyword, below, value));
        } else if LIST.contains(&keyword) {
            let items = value.as_array_mut().into_iter().flatten().enumerate();
            found.extend(items.map(|(index, item)| (keyword, format!("{below}/{index}"), item)));
        } else if NAMED.contains(&keyword) {
            let step = |name: &str| name.replace('~', "~0").replace('/', "~1");
            let members = value.as_object_mut().into_iter().flatten();
            found.extend(
                members.map(|(name, member)| (keyword, format!("{below}/{}", step(name)), member)),
            );
        }
    }
    found
}

/// Follows the renamed keywords in a reference.
/// A step after `properties` or `$defs` is a name, not a keyword.
fn follow_renames(reference: &str) -> String {
    let steps: Vec<&str> = reference.split('/').collect();
    let mut is_name = false;
    let renamed = steps.iter().enumerate().map(|(index, step)| {
        let indexed = steps.get(index + 1).is_some_and(|next| next.parse::<usize>().is_ok());
        let step = match *step {
            "definitions" if !is_name => "$defs",
            "items" if !is_name && indexed => "prefixItems",
            step => step,
        };
        is_name = !is_name && NAMED.contains(&step);
        step
    });
    renamed.collect::<Vec<_>>().join("/")
}

/// Writes the schema with `$schema` and `type` first and `$defs` last.
fn render(mut schema: Value) -> String {
    struct Ordered(Vec<(String, Value)>);
    impl serde::Serialize for Ordered {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
        }
    }
    schema["$schema"] = DIALECT.into();

    let mut members: Vec<_> =
        schema.as_object_mut().map(std::mem::take).into_iter().flatten().collect();
    members.sort_by_key(|(name, _)| match name.as_str() {
        "$schema" => 0,
        "type" => 1,
        "$defs" => 3,
        _ => 2,
    });
    serde_json::to_string_pretty(&Ordered(members)).expect("keys are strings") + "\n"
}
