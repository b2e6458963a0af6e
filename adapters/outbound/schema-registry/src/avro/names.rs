//! Merges Avro documents that use each other's named types into one self-contained schema.

use crate::error::SchemaError;
use serde_json::Value;
use shared_contract::json::MAXIMUM_DEPTH;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
const COMPLEX: [&str; 6] = ["record", "error", "enum", "fixed", "array", "map"];

#[derive(Default)]
struct Names<'a> {
    /// The first definition of each full name.
    definitions: BTreeMap<String, &'a Value>,
    /// The types that the result already defines.
    written: BTreeSet<String>,
}

/// The names in one document, as a parser meets them.
#[derive(Default)]
struct Outline {
    defined: BTreeSet<String>,
    /// The uses of a short name whose definition in that namespace has not ended yet, or is not in
    /// this document. Each is given as the full name that it would have.
    used_early: Vec<String>,
}

/// A self-contained copy of `root`, in which each named type of `documents` is defined at its first
/// use. Every definition has its namespace, and every other use has the full name.
pub(crate) fn inline(root: &Value, documents: &[Value]) -> Result<Value, SchemaError> {
    let mut names = Names::default();
    let mut outlines = Vec::from_iter(documents.iter().map(|_| Outline::default()));
    for (document, outline) in documents.iter().zip(&mut outlines) {
        names.collect(document, "", outline);
    }

    let root_position = documents.iter().position(|document| document == root);
    reject_ambiguous_names(&names, &outlines, root_position)?;
    names.resolve(root, "", 0)
}

/// Fails if a short name is used before its type in the current namespace is complete, while a type
/// without a namespace has that name too.
fn reject_ambiguous_names(
    names: &Names<'_>,
    outlines: &[Outline],
    root_position: Option<usize>,
) -> Result<(), SchemaError> {
    for outline in outlines {
        for name in &outline.used_early {
            let is_in = |outline: &Outline| outline.defined.contains(name);
            let (_, short) = split(name);
            // The root is parsed after the documents that it refers to.
            let comes_later =
                is_in(outline) || root_position.is_some_and(|root| is_in(&outlines[root]));

            // Avro's Java parser takes the type without a namespace, and its specification the
            // other.
            if comes_later && names.definitions.contains_key(short) {
                return Err(SchemaError(format!(
                    "the Avro name {short} is ambiguous, because parsers read it as {name} or as the type without a \
                     namespace; rename one of the two types"
                )));
            }
        }
    }
    Ok(())
}

/// The full name of a record, enum or fixed type that is defined within `namespace`.
pub(crate) fn full_name(definition: &Value, namespace: &str) -> Option<String> {
    let is_named = matches!(definition["type"].as_str()?, "record" | "error" | "enum" | "fixed");
    let name = definition["name"].as_str().filter(|_| is_named)?;
    Some(qualify(name, definition["namespace"].as_str().unwrap_or(namespace)))
}

/// The former names of a type or field, within `namespace`.
pub(super) fn aliases(definition: &Value, namespace: &str) -> Vec<String> {
    let aliases = definition["aliases"].as_array().into_iter().flatten();
    aliases.filter_map(|alias| Some(qualify(alias.as_str()?, namespace))).collect()
}

fn qualify(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

/// Returns the namespace and the short name.
pub(super) fn split(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}

impl<'a> Names<'a> {
    /// Records the definitions and the early uses of names in `schema`.
    fn collect(&mut self, schema: &'a Value, namespace: &str, outline: &mut Outline) {
        if let Some(used) = schema.as_str() {
            let qualified = qualify(used, namespace);
            if qualified != used && !outline.defined.contains(&qualified) {
                outline.used_early.push(qualified);
            }
        }

        let name = full_name(schema, namespace);
        let namespace = name.as_deref().map_or(namespace, |name| split(name).0);
        if let Some(name) = &name {
            self.definitions.entry(name.clone()).or_insert(schema);
        }

        let fields = schema["fields"].as_array().into_iter().flatten().map(|field| &field["type"]);
        // A `type` such as "record" is a keyword, and not the use of a name.
        let members = ["type", "items", "values"]
            .into_iter()
            .filter(|member| {
                *member != "type" || !COMPLEX.iter().any(|name| schema["type"] == *name)
            })
            .filter_map(|member| schema.get(member));
        for inner in schema.as_array().into_iter().flatten().chain(fields).chain(members) {
            self.collect(inner, namespace, outline);
        }
        outline.defined.extend(name);
    }

    /// A copy of `schema` in which each named type is replaced by the result of [`Self::define`].
    fn resolve(
        &mut self,
        schema: &Value,
        namespace: &str,
        depth: usize,
    ) -> Result<Value, SchemaError> {
        if depth > MAXIMUM_DEPTH {
            return Err(SchemaError(format!(
                "the Avro schema nests more than {MAXIMUM_DEPTH} levels of types; flatten it"
            )));
        }

        let mut copy = schema.clone();
        match (schema, schema["type"].as_str()) {
            (Value::String(name), _) if PRIMITIVES.contains(&name.as_str()) => {}
            (Value::String(name), _) => {
                let qualified = qualify(name, namespace);
                let found = self
                    .definitions
                    .get_key_value(&qualified)
                    .or_else(|| self.definitions.get_key_value(name));
                let (name, definition) = found.ok_or_else(|| {
                    SchemaError(format!(
                        "Avro type {qualified} is not defined; pass the file that defines it too"
                    ))
                })?;
                copy = self.define(&name.clone(), definition, depth)?;
            }
            (Value::Array(branches), _) => {
                copy = branches
                    .iter()
                    .map(|branch| self.resolve(branch, namespace, depth + 1))
                    .collect::<Result<_, _>>()?
            }
            (_, Some(name)) if PRIMITIVES.contains(&name) => {}
            (_, Some("array")) => {
                copy["items"] = self.resolve(&schema["items"], namespace, depth + 1)?
            }
            (_, Some("map")) => {
                copy["values"] = self.resolve(&schema["values"], namespace, depth + 1)?
            }
            (Value::Object(_), _) => {
                copy = match full_name(schema, namespace) {
                    Some(name) => self.define(&name, schema, depth)?,
                    None => self.resolve(&schema["type"], namespace, depth + 1)?,
                }
            }
            _ => {
                return Err(SchemaError::new(
                    "the Avro schema has a field, array or map without a type",
                ));
            }
        }
        Ok(copy)
    }

    /// A named type's definition on its first use, and its full name on every later one.
    fn define(
        &mut self,
        name: &str,
        definition: &Value,
        depth: usize,
    ) -> Result<Value, SchemaError> {
        if !self.written.insert(name.to_owned()) {
            return Ok(name.into());
        }

        let mut copy = definition.clone();
        let (namespace, short) = split(name);
        copy["name"] = short.into();
        copy["namespace"] = namespace.into();
        for field in copy.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten() {
            field["type"] = self.resolve(&field["type"], namespace, depth + 1)?;
        }
        Ok(copy)
    }
}
