//! Compiles `.proto` sources in memory.

use super::built_in::built_in;
use crate::error::SchemaError;
use application_core::wire::RegistrySchema;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::FileDescriptor;
use prost_reflect::prost_types::DescriptorProto;
use protox::file::{File, FileResolver, GoogleFileResolver};
use shared_contract::json::MAXIMUM_DEPTH;
use std::collections::{BTreeMap, BTreeSet};

/// A registry does not keep the name of a schema's own file.
const ROOT: &str = "(schema)";

/// Resolves an import among Google's well-known files, then among these files by name, and last
/// among those that a registry has built in.
struct Sources(BTreeMap<String, File>);

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        GoogleFileResolver::new()
            .open_file(name)
            .or_else(|missing| self.0.get(name).cloned().ok_or(missing))
            .or_else(|missing| File::from_source(name, &built_in(name).ok_or(missing)?))
    }
}

/// Returns the file, and the full names of the entry types that its `map<>` fields imply.
pub(super) fn compile(
    schema: &RegistrySchema,
) -> Result<(FileDescriptor, BTreeSet<String>), SchemaError> {
    let references =
        schema.references.iter().map(|reference| (reference.name.as_str(), &reference.schema));
    let files: BTreeMap<String, File> = references
        .chain([(ROOT, &schema.schema)])
        .map(|(name, text)| Ok((name.to_owned(), parse(name, text)?)))
        .collect::<Result<_, SchemaError>>()?;
    let root = files[ROOT].file_descriptor_proto();
    let mut implied = BTreeSet::new();

    // A schema that came as a binary descriptor has no source text. A registry prints its entry
    // types as declared messages, so none counts as implied.
    if files[ROOT].source().is_some() {
        implied_entries(root.package(), &root.message_type, &mut implied);
    }

    let mut compiler = protox::Compiler::with_file_resolver(Sources(files));
    // The debug form has the line and column.
    compiler.open_file(ROOT).map_err(|error| SchemaError(format!("{error:?}")))?;
    let file = compiler.descriptor_pool().get_file_by_name(ROOT);
    Ok((file.expect("it was just compiled"), implied))
}

/// Before compilation, only an implied entry type has `map_entry` set.
/// A declared one has an uninterpreted option.
fn implied_entries(scope: &str, messages: &[DescriptorProto], found: &mut BTreeSet<String>) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        let name = name.trim_start_matches('.');
        if message.options.as_ref().is_some_and(|options| options.map_entry()) {
            found.insert(name.to_owned());
        }
        implied_entries(name, &message.nested_type, found);
    }
}

/// A file's imports, except those that every registry has built in.
pub(crate) fn imports(name: &str, text: &str) -> Result<Vec<String>, SchemaError> {
    let mut imports = parse(name, text)?.file_descriptor_proto().dependency.clone();
    imports.retain(|import| !import.starts_with("google/protobuf/"));
    Ok(imports)
}

fn parse(name: &str, text: &str) -> Result<File, SchemaError> {
    // Some registries return a serializer's Base64 descriptor as it was registered.
    if let Ok(bytes) = STANDARD.decode(text)
        && let Ok(file) = File::decode_file_descriptor_proto(&bytes[..])
    {
        let mut descriptor = file.file_descriptor_proto().clone();
        descriptor.name = Some(name.to_owned());
        return Ok(File::from_file_descriptor_proto(descriptor));
    }

    // The parser is recursive, so deep nesting would overflow the stack.
    if nesting(text) > MAXIMUM_DEPTH {
        return Err(SchemaError(format!(
            "{name} nests more than {MAXIMUM_DEPTH} levels; flatten it"
        )));
    }

    File::from_source(name, text).map_err(|error| {
        let is_edition = |line: &str| line.trim_start().starts_with("edition");
        SchemaError(if text.lines().any(is_edition) {
            format!(
                "{name}: Protobuf editions are not supported; use syntax = \"proto3\" or \"proto2\""
            )
        } else {
            format!("{error:?}")
        })
    })
}

/// The deepest nesting of brackets outside comments and strings.
fn nesting(text: &str) -> usize {
    let mut rest = text.as_bytes();
    let mut depth = 0_usize;
    let mut deepest = 0;

    // The delimiter that ends the current comment or string. It is empty outside them.
    let mut closer: &[u8] = b"";
    while !rest.is_empty() {
        let mut length = 1;
        match (closer, rest) {
            // Inside a string or comment: an escape, an unterminated string, or the delimiter.
            (b"\"" | b"'", [b'\\', _, ..]) => length = 2,
            (b"\"" | b"'", [b'\n', ..]) => closer = b"",
            ([_, ..], _) if rest.starts_with(closer) => (length, closer) = (closer.len(), b""),
            // Outside: the start of a comment or string, or a bracket.
            ([], [b'/', b'/', ..]) => closer = b"\n",
            ([], [b'/', b'*', ..]) => (length, closer) = (2, b"*/"),
            ([], [b'"' | b'\'', ..]) => closer = &rest[..1],
            ([], [b'{' | b'[' | b'<', ..]) => depth += 1,
            ([], [b'}' | b']' | b'>', ..]) => depth = depth.saturating_sub(1),
            _ => {}
        }

        deepest = deepest.max(depth);
        rest = &rest[length..];
    }
    deepest
}
