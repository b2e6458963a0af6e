//! Resolves a schema's references to other files, so that the import can copy their targets into
//! `$defs`.
//!
//! Invariant: only relative paths are opened and nothing is fetched. Each target is copied once, so
//! cycles end, and all files together stay within the limit of one schema.

use library_input::SCHEMA;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use shared_contract::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The index of the imported file.
const ROOT: usize = 0;

struct Document {
    /// The path that its references start from.
    path: PathBuf,
    schema: Value,
}

/// A subschema of another file that becomes a definition.
pub(super) struct Part {
    /// Its name in `$defs`.
    pub(super) name: String,
    /// The reference that first led to it.
    pub(super) reference: String,
    /// The `$schema` of its file, or else that of the imported file.
    pub(super) dialect: String,
    pub(super) schema: Value,
}

/// Where a reference points in the bundled schema.
pub(super) enum Target {
    /// A fragment of the imported file, with its `#`.
    Root(String),
    /// The name of a [`Part`].
    Definition(String),
}

pub(super) struct Bundle {
    documents: Vec<Document>,
    /// Indexes of `documents` by canonical path.
    opened: BTreeMap<PathBuf, usize>,
    /// The total size of `documents`.
    bytes: usize,
    /// The document whose references are being resolved.
    current: usize,
    /// Definition names by document and fragment.
    definitions: BTreeMap<(usize, String), String>,
    /// The names in `$defs` that are in use.
    taken: BTreeSet<String>,
    /// The parts that have yet to be converted, each with the index of its document.
    pending: Vec<(usize, Part)>,
}

impl Bundle {
    /// Starts from the imported file, which has `bytes` bytes.
    pub(super) fn new(path: &Path, bytes: usize, schema: Value) -> Self {
        let tables = ["$defs", "definitions"].map(|keyword| schema[keyword].as_object());
        let names = tables.into_iter().flatten().flat_map(|table| table.keys());
        Self {
            taken: names.cloned().collect(),
            opened: BTreeMap::from([(canonical(path), ROOT)]),
            documents: vec![Document { path: path.to_owned(), schema }],
            bytes,
            current: ROOT,
            definitions: BTreeMap::new(),
            pending: Vec::new(),
        }
    }

    /// The next part to convert. References are then resolved from its file.
    pub(super) fn next_part(&mut self) -> Option<Part> {
        let (document, part) = self.pending.pop()?;
        self.current = document;
        Some(part)
    }

    /// Whether a part is being converted.
    pub(super) fn is_in_part(&self) -> bool {
        self.current != ROOT
    }

    /// Resolves a `$ref` of the current file.
    /// The error names that file, unless it is the imported one.
    pub(super) fn resolve(&mut self, reference: &str) -> Result<Target, String> {
        self.target(reference).map_err(|problem| {
            let file = self.documents[self.current].path.display();
            let file = if self.is_in_part() { format!(" in {file}") } else { String::new() };
            format!("cannot resolve the `$ref` {reference:?}{file}: {problem}")
        })
    }

    /// Finds a reference's target. One in another file is queued as a new part, unless it is known.
    fn target(&mut self, reference: &str) -> Result<Target, String> {
        let (location, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let index = self.open(location)?;
        if index == ROOT {
            return Ok(Target::Root(format!("#{fragment}")));
        }

        let key = (index, decoded(fragment));
        if let Some(name) = self.definitions.get(&key) {
            return Ok(Target::Definition(name.clone()));
        }

        let Document { path, schema } = &self.documents[index];
        let (_, decoded_fragment) = &key;
        let found = match decoded_fragment.as_str() {
            pointer if pointer.is_empty() || pointer.starts_with('/') => schema.pointer(pointer),
            anchor => anchored(schema, anchor),
        };
        let found = found
            .filter(|found| found.is_object() || found.is_boolean())
            .ok_or_else(|| format!("{} has no schema at #{fragment}", path.display()))?;

        let name = free_name(path, decoded_fragment, &self.taken);
        let dialect =
            schema["$schema"].as_str().or(self.documents[ROOT].schema["$schema"].as_str());
        let mut schema = found.clone();

        // The definitions that it uses become parts of their own.
        if let Some(keywords) = schema.as_object_mut() {
            keywords
                .retain(|name, _| !["$defs", "definitions", "$schema"].contains(&name.as_str()));
        }

        let part = Part {
            name: name.clone(),
            reference: reference.to_owned(),
            dialect: dialect.unwrap_or_default().to_owned(),
            schema,
        };
        self.pending.push((index, part));
        self.taken.insert(name.clone());
        self.definitions.insert(key, name.clone());
        Ok(Target::Definition(name))
    }

    /// The index of the document at the part of a reference before `#`. It reads a new one.
    fn open(&mut self, location: &str) -> Result<usize, String> {
        let from = &self.documents[self.current];
        let id = from.schema["$id"]
            .as_str()
            .or(from.schema["id"].as_str())
            .unwrap_or_default()
            .trim_end_matches('#');
        if location.is_empty() || location == id {
            return Ok(self.current);
        }

        // Schemas that are published together refer to each other by URLs beside their own `$id`.
        let beside = id
            .rsplit_once('/')
            .and_then(|(base, _)| location.strip_prefix(base)?.strip_prefix('/'));
        let relative = decoded(beside.unwrap_or(location));
        if relative.starts_with('/') || relative.contains(':') {
            return Err("URLs and absolute paths are not read; \
                        save that schema beside this one, and refer to it by a \
                        relative path"
                .to_owned());
        }

        let path = from.path.parent().unwrap_or(Path::new("")).join(relative);
        let identity = canonical(&path);
        if let Some(index) = self.opened.get(&identity) {
            return Ok(*index);
        }

        let about = |error: std::io::Error| format!("{}: {error}", path.display());
        let text = SCHEMA.read_to_string(&path).map_err(about)?;
        self.bytes += text.len();
        SCHEMA.admit(self.bytes).map_err(|error| format!("the total of all files {error}"))?;

        let schema = json::read(text.as_bytes(), json::MAXIMUM_DEPTH)
            .map_err(|error| format!("{} is {}", path.display(), error.in_schema()))?;
        self.opened.insert(identity, self.documents.len());
        self.documents.push(Document { path, schema });
        Ok(self.documents.len() - 1)
    }
}

fn canonical(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The subschema with this `$anchor`, which earlier drafts write as an id that starts with `#`.
fn anchored<'s>(schema: &'s Value, anchor: &str) -> Option<&'s Value> {
    let id = |keyword: &str| schema[keyword].as_str()?.strip_prefix('#');
    if [schema["$anchor"].as_str(), id("$id"), id("id")].contains(&Some(anchor)) {
        return Some(schema);
    }
    let members = schema.as_object().into_iter().flat_map(|members| members.values());
    let mut children = members.chain(schema.as_array().into_iter().flatten());
    children.find_map(|child| anchored(child, anchor))
}

/// The fragment's last step or the file's name, with a number if it is taken.
/// It needs no escaping in a reference.
fn free_name(path: &Path, fragment: &str, taken: &BTreeSet<String>) -> String {
    let file = path.file_prefix().unwrap_or_default().to_string_lossy();
    let step = fragment.rsplit('/').next().filter(|step| !step.is_empty());
    let special = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
    let base = step.unwrap_or(&file).replace(special, "_");
    let mut name = base.clone();
    let mut number = 1;
    while taken.contains(&name) {
        number += 1;
        name = format!("{base}_{number}");
    }
    name
}
