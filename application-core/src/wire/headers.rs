//! The headers that a destination declares and the relay adds to each record.
//!
//! Invariant: a set renders in the order of its names, and an error never quotes the payload.

use super::RenderError;
use super::metadata::{self, ATTRIBUTE_PREFIX, CONTENT_TYPE, Field};
use super::pointer::Pointer;
use std::collections::BTreeMap;

const MAX_HEADERS: usize = 16;
const MAX_NAME_BYTES: usize = 128;
const MAX_VALUE_BYTES: usize = 1_024;
/// Names that Countersign, NATS or a registry's deserializers interpret, besides those of the
/// metadata.
const RESERVED_NAMES: [&str; 3] = [CONTENT_TYPE, "ordering-key", super::registry::SCHEMA_ID_HEADER];
const RESERVED_PREFIXES: [&str; 3] = [ATTRIBUTE_PREFIX, "dead-letter-", "nats-"];

/// Validated header declarations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderSet(BTreeMap<String, Source>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    Constant(String),
    Metadata(Field),
    Payload(Pointer),
}

/// The rule that a header declaration breaks.
#[derive(Debug, thiserror::Error)]
enum DeclarationError {
    #[error("the name must be 1 to {MAX_NAME_BYTES} visible ASCII characters, without a colon")]
    InvalidName,
    #[error("the name is reserved; choose another")]
    ReservedName,
    #[error("the value must have at most {MAX_VALUE_BYTES} bytes and no control characters")]
    InvalidValue,
    #[error(
        "the value must be a constant with any braces doubled, \
         one JSON pointer such as {{/shipping/region}}, or one of {}",
        metadata::ALL.map(|field| format!("{{{}}}", field.header)).join(", ")
    )]
    UnknownSource,
}

impl HeaderSet {
    /// Parses declarations by header name. A value is a constant, `{FIELD}` or `{/JSON/POINTER}`.
    ///
    /// # Errors
    /// The first invalid declaration, with its rule.
    pub fn parse(declarations: &BTreeMap<String, String>) -> Result<Self, String> {
        if declarations.len() > MAX_HEADERS {
            return Err(format!("at most {MAX_HEADERS} headers are allowed; remove some"));
        }
        let entry = |(name, value): (&String, &String)| {
            let source = check_name(name).and_then(|()| Source::parse(value));
            Ok((name.clone(), source.map_err(|rule| format!("header {name:?}: {rule}"))?))
        };
        declarations.iter().map(entry).collect::<Result<_, _>>().map(Self)
    }

    /// The headers of one event. Those whose value is absent or null are omitted.
    pub(crate) fn render<'a>(
        &self,
        fields: impl Iterator<Item = &'a (Field, String)> + Clone,
        payload: &str,
    ) -> Result<Vec<(String, Option<String>)>, RenderError> {
        let mut headers = Vec::new();
        for (name, source) in &self.0 {
            let value = match source {
                Source::Constant(text) => Some(text.clone()),
                Source::Metadata(field) => {
                    fields.clone().find(|(other, _)| other == field).map(|(_, value)| value.clone())
                }
                Source::Payload(pointer) => {
                    let fits = |value: &Option<String>| {
                        value.as_ref().map_or(0, String::len) <= MAX_VALUE_BYTES
                    };
                    let value = pointer.scalar_in(payload).ok().filter(fits);
                    value.ok_or_else(|| {
                        let rule = format!(
                            "must be a string, number or boolean of at most {MAX_VALUE_BYTES} \
                             bytes, because it is sent as header {name}"
                        );
                        RenderError::at(pointer.to_string(), rule)
                    })?
                }
            };
            headers.extend(value.map(|value| (name.clone(), Some(value))));
        }
        Ok(headers)
    }
}

fn check_name(name: &str) -> Result<(), DeclarationError> {
    let is_legal = |byte: u8| byte.is_ascii_graphic() && byte != b':';
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_legal) {
        return Err(DeclarationError::InvalidName);
    }

    let lower_case = name.to_ascii_lowercase();
    if RESERVED_NAMES.contains(&name)
        || RESERVED_PREFIXES.iter().any(|prefix| lower_case.starts_with(prefix))
        || metadata::ALL.iter().any(|field| field.header == name)
    {
        return Err(DeclarationError::ReservedName);
    }
    Ok(())
}

impl Source {
    fn parse(text: &str) -> Result<Self, DeclarationError> {
        if text.len() > MAX_VALUE_BYTES || text.contains(char::is_control) {
            return Err(DeclarationError::InvalidValue);
        }
        // Doubled braces are literal, so a text without any others is a constant.
        if !text.replace("{{", "").replace("}}", "").contains(['{', '}']) {
            return Ok(Self::Constant(text.replace("{{", "{").replace("}}", "}")));
        }

        let inner = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let inner = inner.filter(|inner| !inner.contains(['{', '}'])).unwrap_or_default();
        let field = metadata::ALL.into_iter().find(|field| field.header == inner);
        let source = field.map(Self::Metadata).or_else(|| Pointer::parse(inner).map(Self::Payload));
        source.ok_or(DeclarationError::UnknownSource)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, value: &str) -> Result<HeaderSet, String> {
        HeaderSet::parse(&[(name.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn renders_scalars_as_written_and_omits_absent_values() {
        let payload = r#"{"a/b": [{"n": 1.50}], "s": "x\u00e4", "t": true, "z": null}"#;
        for (declared, expected) in [
            ("{/a~1b/0/n}", Some("1.50")), // `~1` is a slash, and the number keeps its digits
            ("{/s}", Some("xä")),
            ("{/t}", Some("true")),
            (r#"{{"a":1}}"#, Some(r#"{"a":1}"#)), // a constant with doubled braces
            ("", Some("")),
            ("{/z}", None),         // null
            ("{/s/deeper}", None),  // below a string
            ("{/a~1b/00/n}", None), // an index with a leading zero
            ("{tenant-id}", None),  // metadata that the event lacks
        ] {
            let headers = parse("h", declared).unwrap().render([].iter(), payload).unwrap();
            assert_eq!(
                headers,
                Vec::from_iter(expected.map(|value| ("h".to_owned(), Some(value.to_owned())))),
                "{declared}"
            );
        }
    }

    #[test]
    fn rejects_structured_and_long_values_without_quoting_them() {
        for value in [r#"["secret"]"#.to_owned(), format!("{:?}", "secret".repeat(200))] {
            let error = parse("h", "{/a}")
                .unwrap()
                .render([].iter(), &format!(r#"{{"a":{value}}}"#))
                .unwrap_err()
                .to_string();
            assert!(error.starts_with("/a: must be") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn rejects_invalid_declarations() {
        // Four malformed names, and then reserved ones.
        for name in
            ["", "a b", "a:b", "ä", "id", "traceparent", "ce_type", "Nats-Msg-Id", "content-type"]
        {
            assert!(parse(name, "x").unwrap_err().contains("the name"), "{name}");
        }

        for value in [
            "{}",          // no source
            "{eventType}", // the field is spelled `event-type`
            "order-{id}",  // a constant mixed with a field
            "{/a}-{/b}",   // two pointers
            "{/a~2}",      // an invalid escape
            "a\nb",        // a control character
            &"x".repeat(MAX_VALUE_BYTES + 1),
        ] {
            assert!(parse("h", value).unwrap_err().contains("the value"), "{value}");
        }

        let many = (0..=MAX_HEADERS).map(|number| (format!("h{number}"), String::new()));
        assert!(HeaderSet::parse(&many.collect()).is_err());
    }
}
