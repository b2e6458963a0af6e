//! Parses a bundle's YAML and JSON files, and follows the `$ref` references between them.
//!
//! Invariant: a reference is followed only to a file that the bundle has.

use crate::code::READ_SYNTAX;
use crate::files::Files;
use crate::finding::Findings;
use crate::strict;
use serde_json::Value;
use std::collections::BTreeMap;

/// The limit on values in all documents together. A map or a long JSON pointer counts as several.
pub(crate) const MAX_VALUES: usize = 8_000_000;

/// The maximum length of a chain of references.
const LONGEST_CHAIN: usize = 32;

/// The message for a cyclic chain of references.
pub(crate) const CYCLE_MESSAGE: &str = "The references form a cycle; make one of them a value.";

/// Values by path inside the bundle.
#[derive(Debug, Default)]
pub(crate) struct Documents(pub(crate) BTreeMap<String, Value>);

/// A value with its file and JSON pointer.
#[derive(Clone, Debug)]
pub(crate) struct Node<'a> {
    documents: &'a Documents,
    pub(crate) file: &'a str,
    pub(crate) pointer: String,
    pub(crate) value: &'a Value,
}

/// Whether the file describes an application.
pub(crate) fn is_application(path: &str) -> bool {
    path == "asyncapi.yaml" || path.ends_with("/asyncapi.yaml")
}

/// The text of a `$ref`.
pub(crate) fn reference(value: &Value) -> Option<&str> {
    value.as_object()?.get("$ref")?.as_str()
}

impl Documents {
    /// Parses the YAML and JSON files. One that cannot be parsed is left out, with a finding.
    pub(crate) fn parse(files: &Files, findings: &mut Findings) -> Self {
        let mut documents = Self::default();
        let mut budget = MAX_VALUES;
        for (path, bytes) in &files.0 {
            let is_json = path.ends_with(".json");
            if !is_json && !path.ends_with(".yaml") && !path.ends_with(".yml") {
                continue;
            }
            let text = match library_input::decode(bytes) {
                Ok(text) => text,
                Err(error) => {
                    let reason = format!("The file is not text: {error}.");
                    findings.add(READ_SYNTAX, (path, ""), reason);
                    continue;
                }
            };

            match strict::read(&text, is_json, &mut budget) {
                Ok(value) => {
                    documents.0.insert(path.clone(), value);
                }
                Err(refusals) => refusals
                    .into_iter()
                    .for_each(|refusal| findings.add_at(READ_SYNTAX, path, refusal)),
            }
        }
        documents
    }

    /// The value at a JSON pointer in a file.
    pub(crate) fn node(&self, file: &str, pointer: &str) -> Option<Node<'_>> {
        let (file, document) = self.0.get_key_value(file)?;
        Some(Node {
            documents: self,
            file,
            pointer: pointer.to_owned(),
            value: document.pointer(pointer)?,
        })
    }
}

impl<'a> Node<'a> {
    /// A member, without following its reference.
    pub(crate) fn member(&self, key: &str) -> Option<Self> {
        let value = self.value.get(key)?;
        Some(self.below(&crate::strict::escaped(key), value))
    }

    /// A member, following its reference if it has one.
    pub(crate) fn get(&self, key: &str) -> Option<Self> {
        self.member(key)?.resolved().ok()
    }

    /// All members with their keys, without following references.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&'a str, Self)> + '_ {
        let members = self.value.as_object().into_iter().flatten();
        members.map(|(key, value)| (key.as_str(), self.below(&crate::strict::escaped(key), value)))
    }

    /// All items of a list, without following references.
    pub(crate) fn items(&self) -> impl Iterator<Item = Self> + '_ {
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(position, value)| self.below(&position.to_string(), value))
    }

    /// The text of a member.
    pub(crate) fn text(&self, key: &str) -> Option<&'a str> {
        self.value.get(key)?.as_str()
    }

    /// File and pointer, for a finding.
    pub(crate) fn place(&self) -> (&'a str, &str) {
        (self.file, &self.pointer)
    }

    /// Follows a chain of references to its value, or explains why it is broken.
    pub(crate) fn resolved(&self) -> Result<Self, String> {
        let mut here = self.clone();
        for _ in 0..LONGEST_CHAIN {
            here = match (reference(here.value), here.wrapped_schema()) {
                (Some(reference), _) => here.target(reference)?,
                (None, Some(schema)) => schema,
                (None, None) => return Ok(here),
            };
        }
        Err(CYCLE_MESSAGE.to_owned())
    }

    /// The JSON Schema in a Multi Format Schema Object, which AsyncAPI allows in place of a schema.
    pub(crate) fn wrapped_schema(&self) -> Option<Self> {
        let format = self.value.get("schemaFormat")?.as_str()?;
        // AsyncAPI's own schema format is a superset of JSON Schema. Others, such as Avro, are not.
        let json_schema_formats = ["application/vnd.aai.asyncapi", "application/schema+"];
        self.member("schema")
            .filter(|_| json_schema_formats.iter().any(|known| format.starts_with(known)))
    }

    /// Follows one reference from this location.
    pub(crate) fn target(&self, reference: &str) -> Result<Self, String> {
        let (path, pointer) = reference.split_once('#').unwrap_or((reference, ""));
        let file = match path {
            "" => Some(self.file.to_owned()),
            path => joined(self.file, path),
        };

        let known = file.and_then(|file| self.documents.0.get_key_value(&file));
        let Some((file, document)) = known else {
            return Err(format!(
                "`{reference}` points to a file that is not in the bundle; add the file and run `countersign bundle \
                 lock`."
            ));
        };
        if file != self.file && is_application(file) {
            return Err(format!(
                "`{reference}` points into another contract; move the shared schema to its own file."
            ));
        }

        let value = document.pointer(pointer).ok_or_else(|| {
            format!("`{reference}` does not exist in {file}; correct the reference.")
        })?;
        Ok(Self { documents: self.documents, file, pointer: pointer.to_owned(), value })
    }

    /// The child at one more `step` of the JSON pointer, which must be escaped already.
    fn below(&self, step: &str, value: &'a Value) -> Self {
        Self {
            documents: self.documents,
            file: self.file,
            pointer: format!("{}/{step}", self.pointer),
            value,
        }
    }
}

/// Resolves a path relative to `file`. Returns `None` if it leaves the bundle.
fn joined(file: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = file.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            ".." => {
                parts.pop()?;
            }
            "." => {}
            "" => return None,
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}
