//! Compares the JSON Schemas of AsyncAPI messages, looks up their fields, and rejects schemas that
//! validators would interpret differently. A [`Node`] is a JSON value with its file and pointer.
//!
//! Invariant: two schemas are equal only if, after following references, they differ at most in
//! annotations. Each referenced schema is processed once, however often it is used.

use crate::code::READ_SCHEMA;
use crate::documents::{Documents, Node, reference};
use crate::finding::Findings;
use crate::protocols::Ignored;
use domain_core::hashing::Sha256Digest;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

/// The nesting limit for schemas, after following references.
const MAX_DEPTH: usize = 256;

/// Keywords that do not affect validation.
pub(crate) const ANNOTATIONS: [&str; 8] = [
    "title",
    "description",
    "examples",
    "default",
    "$comment",
    "deprecated",
    "readOnly",
    "writeOnly",
];

/// Keywords that Draft 07 and 2020-12 do not both interpret in the same way.
const NON_PORTABLE: [&str; 18] = [
    "$id",
    "$anchor",
    "$dynamicAnchor",
    "$dynamicRef",
    "$recursiveAnchor",
    "$recursiveRef",
    "$vocabulary",
    "additionalItems",
    "contentEncoding",
    "contentMediaType",
    "dependencies",
    "dependentRequired",
    "dependentSchemas",
    "maxContains",
    "minContains",
    "prefixItems",
    "unevaluatedItems",
    "unevaluatedProperties",
];

/// A digest that is equal exactly for equal schemas.
pub(crate) type Identity = Sha256Digest;

/// The schema is recursive, or too deeply nested to tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Recursive;

/// The role of a value within a schema document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Schema,
    /// Schemas by name or in a list.
    Schemas,
    /// An unordered list.
    Set,
    /// A literal value, such as that of `const`.
    Data,
}

impl Role {
    /// A member's role, or `None` for an annotation.
    pub(crate) fn of_member(self, key: &str, value: &Value) -> Option<Self> {
        match self {
            Self::Schemas => Some(Self::Schema),
            Self::Set | Self::Data => Some(Self::Data),
            Self::Schema if ANNOTATIONS.contains(&key) => None,
            Self::Schema => Some(match key {
                "properties" | "patternProperties" | "$defs" | "definitions" | "allOf"
                | "anyOf" | "oneOf" => Self::Schemas,
                "items" if value.is_array() => Self::Schemas,
                "items"
                | "additionalProperties"
                | "not"
                | "if"
                | "then"
                | "else"
                | "contains"
                | "propertyNames" => Self::Schema,
                "required" | "enum" | "type" => Self::Set,
                _ => Self::Data,
            }),
        }
    }
}

/// Compares schemas, and caches the digests of referenced ones.
#[derive(Debug, Default)]
pub(crate) struct Schemas {
    /// The digests by file and pointer. `None` marks one that is being computed, so that meeting it
    /// again reveals a recursion.
    known: RefCell<HashMap<(String, String), Option<Identity>>>,
}

impl Schemas {
    pub(crate) fn identity(&self, schema: &Node<'_>) -> Result<Identity, Recursive> {
        self.digest(schema, Role::Schema, 0)
    }

    /// The first place at which two schemas differ, as a pointer that follows references, and the
    /// value of each there.
    pub(crate) fn difference<'a>(
        &self,
        pair: [Option<Node<'a>>; 2],
        role: Role,
    ) -> Option<(String, [Option<&'a Value>; 2])> {
        let pair = pair.map(|node| match role {
            Role::Schema => node?.resolved().ok(),
            _ => node,
        });
        let here = (String::new(), pair.each_ref().map(|node| Some(node.as_ref()?.value)));
        let [Some(one), Some(other)] = &pair else {
            return Some(here);
        };
        if self.digest(one, role, 0).ok()? == self.digest(other, role, 0).ok()? {
            return None;
        }

        let difference_below = |key: &str, pair, role| {
            let (rest, values) = self.difference(pair, role)?;
            Some((format!("/{key}{rest}"), values))
        };

        // The digests differ, so look for a member or item that differs.
        let inner = match (one.value, other.value) {
            (Value::Object(_), Value::Object(_)) => {
                one.members().chain(other.members()).find_map(|(key, member)| {
                    difference_below(
                        key,
                        [one.member(key), other.member(key)],
                        role.of_member(key, member.value)?,
                    )
                })
            }
            _ if role == Role::Schemas => {
                one.items().zip(other.items()).enumerate().find_map(|(index, (one, other))| {
                    difference_below(&index.to_string(), [Some(one), Some(other)], Role::Schema)
                })
            }
            _ => None,
        };
        inner.or(Some(here))
    }

    fn digest(&self, node: &Node<'_>, role: Role, depth: usize) -> Result<Identity, Recursive> {
        if depth > MAX_DEPTH {
            return Err(Recursive);
        }

        if role == Role::Schema && reference(node.value).is_some() {
            let target = node.resolved().map_err(|_| Recursive)?;
            let key = (target.file.to_owned(), target.pointer.clone());
            if let Some(known) = self.known.borrow().get(&key) {
                return known.ok_or(Recursive);
            }
            self.known.borrow_mut().insert(key.clone(), None);
            let identity = self.digest(&target, role, depth + 1)?;
            self.known.borrow_mut().insert(key, Some(identity));
            return Ok(identity);
        }

        // Hashes a canonical form: a tag for the kind of value, and then its contents. Keys and
        // sets are sorted, annotations are omitted, and a key is preceded by its length.
        let mut canonical = Vec::new();
        match node.value {
            Value::Object(_) => {
                canonical.push(b'{');
                let mut members: Vec<_> = node.members().collect();
                members.sort_by_key(|(key, _)| *key);
                for (key, member) in members {
                    if let Some(role) = role.of_member(key, member.value) {
                        canonical.extend((key.len() as u64).to_be_bytes());
                        canonical.extend(key.as_bytes());
                        canonical.extend(self.digest(&member, role, depth + 1)?.as_bytes());
                    }
                }
            }
            Value::Array(_) => {
                canonical.push(b'[');
                let inner = if role == Role::Schemas { Role::Schema } else { Role::Data };
                let mut items = node
                    .items()
                    .map(|item| self.digest(&item, inner, depth + 1))
                    .collect::<Result<Vec<_>, _>>()?;
                if role == Role::Set {
                    items.sort_unstable();
                    items.dedup();
                }
                items.iter().for_each(|item| canonical.extend(item.as_bytes()));
            }
            scalar => {
                canonical.push(b'=');
                canonical.extend(scalar.to_string().into_bytes());
            }
        }
        Ok(Sha256Digest::of(&canonical))
    }
}

/// A plain closed object, which bindings can build field by field.
pub(crate) struct Fields<'a> {
    pub(crate) properties: Vec<(&'a str, Node<'a>)>,
    pub(crate) required: HashSet<&'a str>,
}

/// Reads a schema as a closed object without conditions or alternatives.
pub(crate) fn fields<'a>(schema: &Node<'a>) -> Option<Fields<'a>> {
    let schema = schema.resolved().ok()?;
    let known = ["type", "additionalProperties", "properties", "required"];
    let plain = schema.members().all(|(key, _)| known.contains(&key) || ANNOTATIONS.contains(&key));
    let closed = schema.value.get("additionalProperties") == Some(&Value::Bool(false));
    if !plain || !closed || schema.text("type") != Some("object") {
        return None;
    }

    let required = schema.value.get("required").and_then(Value::as_array);
    Some(Fields {
        properties: schema
            .member("properties")
            .map(|properties| properties.members().collect())
            .unwrap_or_default(),
        required: required.into_iter().flatten().filter_map(Value::as_str).collect(),
    })
}

/// The schema of a field that every value of this schema has.
pub(crate) fn required_field<'a>(schema: &Node<'a>, pointer: &str) -> Option<Node<'a>> {
    let mut here = schema.resolved().ok()?;
    for step in pointer.split('/').skip(1) {
        let step = step.replace("~1", "/").replace("~0", "~");
        let fields = fields(&here)?;
        if !fields.required.contains(step.as_str()) {
            return None;
        }
        let (_, next) = fields.properties.into_iter().find(|(key, _)| *key == step)?;
        here = next.resolved().ok()?;
    }
    Some(here)
}

/// The name of a schema's required property, if it has exactly one.
pub(crate) fn sole_required<'a>(schema: &Node<'a>) -> Option<&'a str> {
    match schema.value.get("required")?.as_array()?.as_slice() {
        [name] => name.as_str(),
        _ => None,
    }
}

/// The schemas of a message's payload and [`headers`].
pub(crate) fn parts<'a>(message: &Node<'a>) -> Vec<Node<'a>> {
    payload(message).into_iter().chain(headers(message)).collect()
}

/// The schemas of a message's headers, including those that its traits add.
pub(crate) fn headers<'a>(message: &Node<'a>) -> Vec<Node<'a>> {
    let mut headers = Vec::from_iter(message.get("headers"));
    for one in message.get("traits").iter().flat_map(|all| all.items()) {
        headers.extend(one.resolved().ok().and_then(|message| message.get("headers")));
    }
    headers
}

/// The schema of a message's payload.
pub(crate) fn payload<'a>(message: &Node<'a>) -> Option<Node<'a>> {
    message.get("payload")
}

/// Reports payloads of one application that are not JSON, and schemas with non-portable keywords.
///
/// `seen` holds the schemas already checked for other applications.
pub(crate) fn check<'a>(
    documents: &'a Documents,
    application: &str,
    seen: &mut HashSet<(&'a str, String)>,
    findings: &mut Findings,
) {
    let Some(root) = documents.node(application, "") else {
        return;
    };

    let default = root.text("defaultContentType");
    let mut messages = Vec::new();
    let mut schemas = Vec::new();
    // Channels of other protocols than NATS, and their components, are not checked.
    let ignored = Ignored::of(&root);
    let channels = ignored.other_members(&root, "channels").into_iter();
    let holders = channels.map(|(_, channel)| channel).chain(root.get("components"));
    for holder in holders.filter_map(|holder| holder.resolved().ok()) {
        let members = ignored.other_members(&holder, "messages");
        messages.extend(members.iter().filter_map(|(_, message)| message.resolved().ok()));
    }

    for message in messages {
        let kind = message.text("contentType").or(default);
        if !kind.is_none_or(|kind| kind == "application/json" || kind.ends_with("+json")) {
            let reason = "Only JSON payloads are supported; set contentType to application/json.";
            findings.add(READ_SCHEMA, message.place(), reason);
        }
        schemas.extend(message.get("payload"));
        schemas.extend(message.get("headers"));
    }

    let named = root.get("components").map(|all| ignored.other_members(&all, "schemas"));
    schemas.extend(named.into_iter().flatten().map(|(_, schema)| schema));
    check_keywords(schemas, seen, findings);
}

/// Walks the schemas in `roots` and those that they reference, and reports non-portable keywords.
fn check_keywords<'a>(
    mut roots: Vec<Node<'a>>,
    seen: &mut HashSet<(&'a str, String)>,
    findings: &mut Findings,
) {
    // The unvisited parts of the current root.
    let mut nested: Vec<(Node<'a>, Role)> = Vec::new();
    while let Some((node, role)) = nested.pop().or_else(|| Some((roots.pop()?, Role::Schema))) {
        if role == Role::Schema {
            if reference(node.value).is_some() {
                // The RESOLVE phase reports broken references.
                let Ok(target) = node.resolved() else {
                    continue;
                };
                if seen.insert((target.file, target.pointer.clone())) {
                    roots.push(target);
                }
                continue;
            }

            if node.value.get("schemaFormat").is_some_and(Value::is_string) {
                if let Some(schema) = node.wrapped_schema() {
                    roots.push(schema);
                } else {
                    let reason =
                        "Only JSON Schema is supported; describe the payload with JSON Schema.";
                    findings.add(READ_SCHEMA, node.place(), reason);
                }
                continue;
            }
        }

        for (key, member) in node.members() {
            let is_non_portable =
                NON_PORTABLE.contains(&key) || (key == "items" && member.value.is_array());
            if role == Role::Schema && is_non_portable {
                let reason = format!(
                    "`{key}` means different things in Draft 07 and 2020-12; use other keywords."
                );
                findings.add(READ_SCHEMA, member.place(), reason);
            } else if let Some(role @ (Role::Schema | Role::Schemas)) =
                role.of_member(key, member.value)
            {
                nested.push((member, role));
            }
        }

        if role == Role::Schemas {
            let objects = node.items().filter(|item| item.value.is_object());
            nested.extend(objects.map(|item| (item, Role::Schema)));
        }
    }
}
