//! Removes the wrappers that Kafka Connect's `JsonConverter` puts around values, keys and headers.

use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// The `payload` of a document that Kafka Connect's `JsonConverter` wrote with
/// `schemas.enable=true`; any other document unchanged.
pub fn unwrap_converter(document: &RawValue) -> &RawValue {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Wrapper<'a> {
        schema: serde_json::Value,
        #[serde(borrow)]
        payload: &'a RawValue,
    }

    let Ok(Wrapper { schema, payload }) = serde_json::from_str::<Wrapper<'_>>(document.get())
    else {
        return document;
    };

    // Serde would also read a struct from an array.
    let is_object = document.get().starts_with('{');
    // An application's own document may have the same two members, so check the schema's shape.
    let is_connect_schema =
        schema.is_null() || (schema["type"].is_string() && schema["optional"].is_boolean());
    if is_object && is_connect_schema { payload } else { document }
}

/// A key or header without the quotes and schema that `JsonConverter` adds.
pub fn key_text(bytes: &[u8]) -> Cow<'_, [u8]> {
    let Ok(document) = serde_json::from_slice(bytes) else {
        return bytes.into();
    };
    let json = unwrap_converter(document).get();
    serde_json::from_str::<String>(json)
        .map_or(json.as_bytes().into(), |text| text.into_bytes().into())
}
