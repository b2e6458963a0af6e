//! Drafts contracts from a Rust type, sample documents or another tool's schema.
//!
//! Invariant: a type that cannot be inferred is left as `{}` with a note, and `contracts check`
//! rejects `{}` until the user replaces it.

mod bundle;
mod import;
mod nesting;
mod notes;
mod rust_type;
mod sample;
mod serde_attributes;
pub(crate) mod settings;
mod written;

pub(crate) use import::from_schema;
pub(crate) use rust_type::from_source;
pub(crate) use sample::from_samples;

use written::Json;

/// A contract that has not been written to disk yet.
#[derive(Debug, PartialEq)]
pub(crate) struct Draft {
    /// `NAME.vN`.
    pub(crate) stem: String,
    /// The destination, if specified.
    pub(crate) destination: Option<String>,
    /// The aggregate type, if specified.
    pub(crate) aggregate: Option<String>,
    /// The schema document.
    pub(crate) schema: String,
    /// Notes for the user to review.
    pub(crate) notes: Vec<String>,
}

impl Draft {
    /// A contract whose payload is any JSON object.
    pub(crate) fn without_schema(stem: String) -> Self {
        let any = written::object([("additionalProperties", Json::Bool(true))]);
        Self {
            stem,
            destination: None,
            aggregate: None,
            schema: document(any, Vec::new()),
            notes: Vec::new(),
        }
    }
}

/// Refuses a generated schema that could not be read back.
pub(crate) fn admit(schema: &str) -> Result<(), crate::Findings> {
    let admitted = library_input::SCHEMA.admit(schema.len());
    admitted.map_err(|error| format!("the generated schema {error}").into())
}

/// A whole schema document.
fn document(schema: Json, definitions: Vec<(String, Json)>) -> String {
    let Json::Object(members) = schema else {
        return String::new();
    };

    let mut whole =
        vec![("$schema".to_owned(), Json::from("https://json-schema.org/draft/2020-12/schema"))];
    if !members.iter().any(|(name, _)| name == "type") {
        whole.push(("type".to_owned(), Json::from("object")));
    }

    whole.extend(members);
    if !definitions.is_empty() {
        whole.push(("$defs".to_owned(), Json::Object(definitions)));
    }

    let text = serde_json::to_string_pretty(&Json::Object(whole)).expect("names are texts");
    text + "\n"
}

/// Starts a note about a schema that needs no editing.
/// Scripts look for the other notes, which are printed after "Review".
pub(crate) const WARNING: &str = "Warning: ";
