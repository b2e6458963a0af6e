//! Checks which record headers may be forwarded to a handler or webhook, and extracts a record's
//! trace context.

use application_core::inbox::ports::Record;
use application_core::wire::key_text;
use application_core::wire::metadata::{TRACEPARENT, TRACESTATE};
use domain_core::trace::normalize;

/// Parts of the usual names of credentials, without their punctuation.
const CREDENTIALS: [&str; 14] = [
    "authorization",
    "cookie",
    "password",
    "secret",
    "credential",
    "apikey",
    "apitoken",
    "authtoken",
    "accesstoken",
    "refreshtoken",
    "sessiontoken",
    "securitytoken",
    "bearer",
    "jwt",
];

/// Checks a header name that is to be added to `listed`. The error is the rule that it breaks.
pub(crate) fn check_name(name: &str, listed: &[String]) -> Result<(), &'static str> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let lower = name.to_ascii_lowercase();
    let letters = lower.replace(['.', '_', '-'], "");

    if !(1..=128).contains(&name.len()) || !name.bytes().all(is_legal) {
        Err(
            "a name must have 1 to 128 ASCII letters, digits, dots, underscores and hyphens, and no wildcard",
        )
    } else if CREDENTIALS.iter().any(|part| letters.contains(part)) {
        Err("credentials are never forwarded; remove it")
    } else if lower.starts_with("countersign-") {
        Err("the prefix `countersign-` is reserved; remove it")
    } else if listed.iter().any(|other| other.eq_ignore_ascii_case(name)) {
        Err("it is listed twice, regardless of case; remove one entry")
    } else {
        Ok(())
    }
}

/// Sets a record's trace context to the first valid one among its original Kafka headers, its
/// stored context and its `CloudEvents` attributes, or clears it. A record is left unchanged unless
/// it is *captured*, that is, has its original headers packed into its value.
pub(crate) fn adopt_trace_context(record: &mut Record) {
    let Some(captured) = record.captured() else {
        return;
    };

    let names = [TRACEPARENT.header, TRACESTATE.header];
    let stored = &record.headers;
    // `normalize` drops invalid values. A context without a valid `traceparent` does not count.
    let valid = |[parent, state]: [Option<String>; 2]| {
        Some(normalize(parent.as_deref(), state.as_deref())).filter(|(parent, _)| parent.is_some())
    };

    let header = |name: &str| {
        String::from_utf8(key_text(captured.header_in_any_case(name)?).into_owned()).ok()
    };
    let context = valid(names.map(header))
        // An earlier release may have stored the record without its other headers.
        .or_else(|| valid([stored.traceparent.clone(), stored.tracestate.clone()]))
        .or_else(|| {
            let mut attributes = captured.cloud_event_attributes();
            valid(names.map(|name| attributes.remove(name)))
        });
    (record.headers.traceparent, record.headers.tracestate) = context.unwrap_or_default();
}
