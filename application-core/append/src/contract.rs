//! A contract and its schema, as `#[derive(Event)]` embeds them.

use serde::Serialize;
use serde_json::Value;
use shared_contract::findings::Findings;
use shared_contract::json;
use shared_contract::schema::Schema;
use std::sync::OnceLock;

/// A type that can be appended. Derive it: `#[derive(Serialize, Event)]`.
pub trait Event: Serialize {
    /// The contract of its payloads.
    fn contract() -> &'static Contract;
}

/// One version of a contract.
#[derive(Debug)]
pub struct Contract {
    id: &'static str,
    version: i32,
    schema: &'static str,
    compiled: OnceLock<Result<Schema, Findings>>,
}

impl Contract {
    /// Creates a contract from its JSON Schema, which is compiled on first use.
    /// The derive calls this for you.
    pub const fn new(id: &'static str, version: i32, schema: &'static str) -> Self {
        Self { id, version, schema, compiled: OnceLock::new() }
    }

    /// The contract's name.
    pub fn id(&self) -> &'static str {
        self.id
    }

    /// The version of its payload.
    pub fn version(&self) -> i32 {
        self.version
    }

    /// Validates a payload against the schema.
    ///
    /// # Errors
    /// Lists each invalid field and the rule that it breaks.
    pub fn check(&self, payload: &Value) -> Result<(), Findings> {
        self.schema()?.check(payload)
    }

    #[doc(hidden)]
    pub fn schema(&self) -> Result<&Schema, Findings> {
        let compiled = self.compiled.get_or_init(|| Schema::compile(self.schema));
        compiled.as_ref().map_err(Clone::clone)
    }

    /// Serializes and validates a payload, and returns it with the schema's hash.
    ///
    /// # Errors
    /// Lists each invalid field and the rule that it breaks.
    pub fn payload(&self, event: &impl Serialize) -> Result<(String, &str), Findings> {
        let schema = self.schema()?;
        // The serializer's error is dropped, because it may quote payload values.
        let payload = serde_json::to_string(event).map_err(|_| {
            let hint =
                "check for a map with non-string keys or a failing `serialize_with` function";
            Findings::from(format!("cannot serialize the payload as JSON: {hint}"))
        })?;
        let value = json::read(payload.as_bytes(), json::MAXIMUM_DEPTH)
            .map_err(|error| Findings::from(error.to_string()))?;
        schema.check(&value)?;
        Ok((payload, schema.json_sha256()))
    }
}
