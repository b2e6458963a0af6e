//! Validators for the payload schemas of a bundle.
//!
//! Invariant: a validator is self-contained, its work is bounded, and its errors contain no payload
//! values.

use crate::documents::{Node, reference};
use crate::schema::Role;
use nats_core::definition::SchemaId;
use nats_core::ports::{Schemas, Violation};
use serde_json::{Map, Value, json};
use shared_contract::bounded::{Options, Validator};
use std::collections::HashMap;

/// Compiled schemas by `file#pointer`.
#[derive(Debug, Default)]
pub(super) struct Validators(HashMap<SchemaId, Validator>);

/// The schemas that references lead to, numbered in the order of discovery.
#[derive(Default)]
struct Targets<'a> {
    numbers: HashMap<(&'a str, String), usize>,
    nodes: Vec<Node<'a>>,
}

impl Validators {
    /// Compiles a schema, once. `None` allows any value.
    pub(super) fn add(&mut self, schema: Option<&Node<'_>>) -> Result<SchemaId, String> {
        let id =
            schema.map_or_else(String::new, |schema| format!("{}#{}", schema.file, schema.pointer));
        if !self.0.contains_key(&id) {
            let document = schema.map_or(Ok(Value::Bool(true)), self_contained)?;
            let compiled = Validator::build(&Options::default().offline(), &document);
            self.0.insert(
                id.clone(),
                compiled.map_err(|error| format!("{id} is not a valid schema: {error}"))?,
            );
        }
        Ok(id)
    }
}

impl Schemas for Validators {
    fn validate(&self, schema: &str, value: &Value) -> Result<(), Violation> {
        let validator = self
            .0
            .get(schema)
            .ok_or_else(|| Violation::at_root(format!("the contract has no schema {schema}")))?;
        let (pointer, rule) = match validator.first_error(value) {
            Ok(None) => return Ok(()),
            Ok(Some(error)) => (
                error.instance_path().as_str().to_owned(),
                error.masked_with("the value").to_string(),
            ),
            Err(error) => (error.pointer.clone(), format!("the value is {error}")),
        };
        Err(Violation { pointer, rule })
    }
}

/// Copies the schema and everything that it references into one document.
pub(crate) fn self_contained(schema: &Node<'_>) -> Result<Value, String> {
    let mut targets = Targets::default();
    let mut root = targets.reference_to(schema)?;
    let mut definitions = Map::new();
    // Copying a target can discover more, so this runs until each has its numbered definition.
    while let Some(target) = targets.nodes.get(definitions.len()).cloned() {
        let copy = targets.copy(&target, Role::Schema)?;
        definitions.insert(definitions.len().to_string(), copy);
    }
    root["$defs"] = definitions.into();
    Ok(root)
}

impl<'a> Targets<'a> {
    /// A `$ref` to the schema's numbered definition. A new schema is queued to be copied.
    fn reference_to(&mut self, schema: &Node<'a>) -> Result<Value, String> {
        let target = schema.resolved()?;
        let key = (target.file, target.pointer.clone());
        let number = *self.numbers.entry(key).or_insert_with(|| {
            self.nodes.push(target);
            self.nodes.len() - 1
        });
        Ok(json!({"$ref": format!("#/$defs/{number}")}))
    }

    /// Copies a value, and redirects its references to the numbered definitions. `role` says
    /// whether it is a schema, a list or map of schemas, or data, in which `$ref` means nothing.
    fn copy(&mut self, node: &Node<'a>, role: Role) -> Result<Value, String> {
        match (role, node.value) {
            (Role::Schema, value) if reference(value).is_some() => self.reference_to(node),
            (Role::Schema, value) if value.get("schemaFormat").is_some() => {
                self.reference_to(&node.member("schema").ok_or("schemaFormat requires a schema")?)
            }
            (Role::Schemas, Value::Array(_)) => {
                node.items().map(|item| self.copy(&item, Role::Schema)).collect()
            }
            (Role::Schema | Role::Schemas, Value::Object(_)) => {
                let mut copy = Map::new();
                for (key, member) in node.members() {
                    // Definitions are copied when they are referenced.
                    let unused =
                        role == Role::Schema && ["$schema", "$defs", "definitions"].contains(&key);
                    // An annotation has no role, and is left out.
                    if let Some(role) = role.of_member(key, member.value).filter(|_| !unused) {
                        copy.insert(key.to_owned(), self.copy(&member, role)?);
                    }
                }
                Ok(copy.into())
            }
            (_, value) => Ok(value.clone()),
        }
    }
}
