//! The errors of the codecs. The public functions and the ports return them as text.

use shared_contract::json::MAXIMUM_DEPTH;

/// A schema is unreadable, invalid or unsupported, or does not identify an event's type.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(crate) struct SchemaError(pub(crate) String);

impl SchemaError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl From<SchemaError> for String {
    fn from(error: SchemaError) -> Self {
        error.0
    }
}

/// Why a payload cannot be encoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error("the payload is not JSON: {0}")]
    NotJson(serde_json::Error),
    /// `pointer` is empty if the whole payload breaks the rule.
    #[error("{}: {rule}", if pointer.is_empty() { "payload" } else { pointer.as_str() })]
    Avro { pointer: String, rule: String },
    #[error("the value at line {line}, column {column} does not fit its field of {message}")]
    Protobuf { line: usize, column: usize, message: String },
    #[error("the encoded message cannot be read back")]
    Unreadable,
    #[error(transparent)]
    Schema(#[from] SchemaError),
}

/// Why the bytes after a record's schema id cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("it is truncated, or declares a wrong length")]
    Truncated,
    #[error("it has {0} bytes after its end")]
    TrailingBytes(usize),
    #[error("it nests more than {MAXIMUM_DEPTH} levels")]
    TooDeep,
    #[error("{0}")]
    Invalid(&'static str),
    #[error(transparent)]
    Protobuf(#[from] prost_reflect::prost::DecodeError),
    /// The JSON exceeds its size limit.
    #[error(transparent)]
    Output(#[from] std::io::Error),
}
