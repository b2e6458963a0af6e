//! Builds and validates a message. The contract's bindings say where each subject parameter and
//! payload field comes from: a constant, the input, the operation's context, or the branch.

use super::Error;
use super::adapters::Context;
use super::contain::Panicked;
use super::definition::{Binding, Bindings, SchemaId, Sender, Token};
use super::ports::{MessageTooLarge, Schemas, Violation};
use super::record::BranchRecord;
use serde_json::{Map, Value};

/// Why a message, a step's input or an aggregation's output cannot be built or accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum MessageError {
    #[error("subject parameter `{0}` has no value")]
    MissingParameter(String),
    #[error(
        "subject parameter `{name}` does not match its token type; a valid value is `{example}`"
    )]
    InvalidParameter { name: String, example: String },
    #[error("cannot bind {0}")]
    Unbindable(String),
    #[error("the payload is invalid: {0}")]
    InvalidPayload(Violation),
    #[error("at {pointer}: expected the request's {field}")]
    Correlation { pointer: String, field: &'static str },
    #[error("{0} is nested too deeply")]
    TooDeep(&'static str),
    #[error(transparent)]
    Violation(#[from] Violation),
    #[error(transparent)]
    TooLarge(#[from] MessageTooLarge),
    /// The message of an adapter or the parser.
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Panicked(#[from] Panicked),
    #[error(transparent)]
    Executor(#[from] Error),
}

impl From<String> for MessageError {
    fn from(message: String) -> Self {
        Self::Rejected(message)
    }
}

/// The values that bindings can read.
pub(super) struct Sources<'a> {
    pub(super) context: &'a Context,
    /// An interaction's arguments, or a step's input.
    pub(super) input: &'a Value,
    /// The branch, with the input that the caller's list of branches gives it.
    pub(super) branch: Option<(&'a BranchRecord, &'a Value)>,
}

impl Sources<'_> {
    /// Returns the subject and the payload.
    pub(super) fn message(
        &self,
        sender: &Sender,
        bindings: &Bindings,
        schemas: &dyn Schemas,
    ) -> Result<(String, Value), MessageError> {
        let mut tokens = Vec::new();
        for token in &sender.address.0 {
            tokens.push(match token {
                Token::Literal(text) => text.clone(),
                Token::Parameter(name, domain) => {
                    match bindings.subject.get(name).and_then(|binding| self.value(binding)) {
                        Some(Value::String(value)) if domain.contains(&value) => value,
                        Some(_) => {
                            let name = name.clone();
                            let example = domain.example();
                            return Err(MessageError::InvalidParameter { name, example });
                        }
                        None => return Err(MessageError::MissingParameter(name.clone())),
                    }
                }
            });
        }

        let mut payload = Value::Object(Map::new());
        for (pointer, binding) in &bindings.payload {
            // An absent optional source leaves its destination out; the schema decides if that is
            // valid.
            if let Some(value) = self.value(binding) {
                *field_at(&mut payload, pointer)
                    .ok_or_else(|| MessageError::Unbindable(pointer.clone()))? = value;
            }
        }

        matches_any(schemas, &sender.payloads, &payload).map_err(MessageError::InvalidPayload)?;
        Ok((tokens.join("."), payload))
    }

    /// The value that a binding selects, or `None` if its source is absent. `StageInput` points
    /// into a pipeline step's input, and `branch.at` is the branch's current attempt.
    fn value(&self, binding: &Binding) -> Option<Value> {
        match binding {
            Binding::Literal(value) => Some(value.clone()),
            Binding::Input(name) if name == "operationId" => {
                Some(self.context.operation_id.as_str().into())
            }
            Binding::Input(name) => self.input.get(name).cloned(),
            Binding::StageInput(pointer) => self.input.pointer(pointer).cloned(),
            Binding::Context(field) => {
                serde_json::to_value(self.context).ok()?.get_mut(field).map(Value::take)
            }
            Binding::Branch(field) => {
                let (branch, input) = self.branch?;
                match field.as_str() {
                    "id" => Some(branch.id.as_str().into()),
                    "peerId" => Some(branch.peer.as_str().into()),
                    "attempt" => Some(branch.at.attempt.into()),
                    "fence" => Some(branch.at.fence.into()),
                    // The only other field that a contract may name is `input`.
                    _ => Some(input.clone()),
                }
            }
        }
    }
}

/// Follows a JSON Pointer, and creates the objects on the way.
fn field_at<'a>(payload: &'a mut Value, pointer: &str) -> Option<&'a mut Value> {
    pointer.split('/').skip(1).try_fold(payload, |parent, name| {
        let name = name.replace("~1", "/").replace("~0", "~");
        Some(parent.as_object_mut()?.entry(name).or_insert_with(|| Value::Object(Map::new())))
    })
}

/// Checks that a value matches one of the `candidates`, if there are any. The error is that of the
/// last one.
pub(super) fn matches_any(
    schemas: &dyn Schemas,
    candidates: &[SchemaId],
    value: &Value,
) -> Result<(), Violation> {
    let mut verdict = Ok(());
    for schema in candidates {
        verdict = schemas.validate(schema, value);
        if verdict.is_ok() {
            break;
        }
    }
    verdict
}
