//! Reads Avro and Protobuf files for `countersign contracts add`, and derives each one's
//! *contract*: the JSON Schema of the payloads that it can encode. `admit` enforces the limits on a
//! schema's size.

use crate::codec::{Codec, MAX_REFERENCES, MAX_SCHEMA_BYTES, admit};
use crate::error::SchemaError;
use crate::{avro, json_schema, protobuf};
use application_core::wire::{Reference, RegistrySchema, SchemaType};
use serde_json::Value;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

/// Reads one Avro record, with the types that it uses from any of the files.
///
/// # Errors
/// A file is unreadable or invalid, or `message` does not identify one record.
pub fn read_avro(files: &[PathBuf], message: Option<&str>) -> Result<RegistrySchema, String> {
    let texts = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
    let parse = |(text, file): (&String, &PathBuf)| {
        avro::read(text).map_err(|error| format!("{}: {error}", file.display()))
    };
    let documents = texts.iter().zip(files).map(parse).collect::<Result<Vec<_>, _>>()?;
    let root = avro::inline(&choose_record(&documents, message)?.into(), &documents)?;

    // A registry may compare texts, so a self-contained file keeps its own.
    let text = match &documents[..] {
        [Value::Object(_)] => avro::without_comments(&texts[0]),
        _ => root.to_string(),
    };
    let schema = RegistrySchema::new(SchemaType::Avro, text);
    admit(&schema)?;
    apache_avro::Schema::parse(root)
        .map_err(|error| format!("the Avro schema is invalid: {error}"))?;
    Ok(schema)
}

/// The full name of the record that `message` names, or else of the only one that could be meant.
fn choose_record(documents: &[Value], message: Option<&str>) -> Result<String, SchemaError> {
    let types = documents.iter().flat_map(|document| {
        document.as_array().map_or(std::slice::from_ref(document), Vec::as_slice)
    });
    let records: Vec<_> = types
        .filter(|schema| schema["type"] == "record")
        .filter_map(|schema| avro::full_name(schema, ""))
        .collect();

    // Without a name, the intended record is the one that cannot be resolved if any file is
    // omitted.
    let needs_every_file = |name: &str| {
        (0..documents.len()).all(|omitted| {
            avro::inline(&name.into(), &[&documents[..omitted], &documents[omitted + 1..]].concat())
                .is_err()
        })
    };

    let mut candidates = records.iter().filter(|name| match message {
        Some(message) => *name == message || name.rsplit('.').next() == Some(message),
        None => records.len() == 1 || needs_every_file(name),
    });
    match (candidates.next(), candidates.next()) {
        (Some(name), None) => Ok(name.clone()),
        _ if records.is_empty() => Err(SchemaError::new(
            "an event must be an Avro record, but the files have none at their top level",
        )),
        _ => Err(SchemaError(format!(
            "choose one of the records with --message: {}",
            records.join(", ")
        ))),
    }
}

/// Reads a `.proto` file. Its imports are looked up in its directory, and then in each parent.
///
/// # Errors
/// A file is missing or invalid.
pub fn read_protobuf(file: &Path) -> Result<RegistrySchema, String> {
    let mut schema = RegistrySchema::new(SchemaType::Protobuf, read(file)?);
    admit(&schema)?;
    schema.imports = protobuf::imports(&file.display().to_string(), &schema.schema)?;
    let origin = std::path::absolute(file).map_err(|error| error.to_string())?;
    for name in schema.imports.clone() {
        add_import(&mut schema, &origin, name, 0)?;
    }
    Ok(schema)
}

/// Adds an import to the schema's references, after the files that it imports. `origin` is the root
/// file, and `depth` counts the imports that lead here.
fn add_import(
    schema: &mut RegistrySchema,
    origin: &Path,
    name: String,
    depth: usize,
) -> Result<(), SchemaError> {
    if schema.references.iter().any(|reference| reference.name == name) {
        return Ok(());
    }

    if depth > MAX_REFERENCES
        || !Path::new(&name).components().all(|part| matches!(part, Component::Normal(_)))
    {
        return Err(SchemaError(format!(
            "the import of {name} is circular, or is not a plain relative path"
        )));
    }

    let found = origin
        .ancestors()
        .skip(1)
        .map(|directory| directory.join(&name))
        .find(|path| path.is_file());
    if found.is_none() && protobuf::built_in(&name).is_some() {
        return Ok(());
    }

    let text = read(&found.ok_or_else(|| {
        SchemaError(format!(
            "the import {name} is not in the file's directory or above it; copy it there"
        ))
    })?)?;
    let imports = protobuf::imports(&name, &text)?;
    for import in &imports {
        add_import(schema, origin, import.clone(), depth + 1)?;
    }

    schema.references.push(Reference::new(name, text, imports));
    admit(schema)
}

/// The JSON Schema and an example of the payloads that an Avro or Protobuf schema can encode;
/// `None` for a JSON Schema. Sets the schema's `message` to its full name.
///
/// # Errors
/// The schema is invalid, exceeds a limit or cannot be an event.
pub fn contract_of(schema: &mut RegistrySchema) -> Result<Option<(Value, Value)>, String> {
    let contract = match Codec::compile(schema)? {
        Codec::Avro(avro) => avro.contract()?,
        Codec::Protobuf(protobuf) => protobuf.contract()?,
        Codec::Json { .. } => return Ok(None),
    };
    contract["title"].as_str().unwrap_or_default().clone_into(&mut schema.message);
    let example = json_schema::example(&contract);
    Ok(Some((contract, example)))
}

/// One warning for each logical type of an Avro schema that is unknown or invalid, and is therefore
/// ignored.
pub fn ignored_logical_types(schema: &RegistrySchema) -> Vec<String> {
    let Ok(Codec::Avro(avro)) = Codec::compile(schema) else {
        return Vec::new();
    };

    let warning = |(field, name): &(String, String)| {
        format!(
            "{}: the logical type {name:?} is unknown or has invalid parameters, \
             so the field has its underlying type",
            field.escape_debug()
        )
    };
    avro.ignored.iter().map(warning).collect()
}

/// A file's text, regardless of how it was checked out.
fn read(file: &Path) -> Result<String, SchemaError> {
    // A file may be larger than its schema, because comments and unused Avro types are dropped.
    let text = library_input::SCHEMA
        .read_to_string(file)
        .map_err(|error| match error.kind() {
            ErrorKind::FileTooLarge => format!(
                "{}: exceeds the limit of {} MiB for a registry schema; remove unused types",
                file.display(),
                MAX_SCHEMA_BYTES >> 20
            ),
            _ => format!("{}: {error}", file.display()),
        })
        .map_err(SchemaError)?;
    Ok(text.replace("\r\n", "\n"))
}
