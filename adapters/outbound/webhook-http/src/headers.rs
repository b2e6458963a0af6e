//! The fixed headers of every request.
//!
//! Invariant: values are secret; no error repeats one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use library_http::Uri;
use library_http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, USER_AGENT};

/// Headers that frame, sign or trace a request.
const RESERVED: [&str; 8] = [
    "content-length",
    "content-type",
    "transfer-encoding",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
    "traceparent",
    "tracestate",
];

/// Why custom headers cannot be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// The line with this number is malformed or names a reserved header.
    #[error("line {0} must be `Name: value`, with a name other than {reserved}", reserved = RESERVED.join(", "))]
    Line(usize),
    /// Two settings provide `Authorization`.
    #[error("an Authorization header conflicts with Basic authentication; remove one of them")]
    Authorization,
}

/// Returns the URL without `user:password@`, and the default headers, which carry those
/// credentials.
pub(crate) fn defaults(url: Uri) -> Option<(Uri, HeaderMap)> {
    let agent = HeaderValue::from_static(concat!("Countersign/", env!("CARGO_PKG_VERSION")));
    let mut headers = HeaderMap::from_iter([(USER_AGENT, agent)]);
    let mut parts = url.into_parts();
    if let Some((credentials, host)) = parts.authority.clone()?.as_str().rsplit_once('@') {
        let credentials: Vec<u8> = percent_encoding::percent_decode_str(credentials).collect();
        basic(&mut headers, &credentials);
        parts.authority = Some(host.parse().ok()?);
    }
    Some((Uri::from_parts(parts).ok()?, headers))
}

/// Sets Basic authentication (RFC 7617). Credentials without a colon have an empty password.
pub(crate) fn basic(headers: &mut HeaderMap, credentials: &[u8]) {
    let colon: &[u8] = if credentials.contains(&b':') { b"" } else { b":" };
    let value = format!("Basic {}", STANDARD.encode([credentials, colon].concat()));
    headers.insert(AUTHORIZATION, secret(&value).expect("base64 is a valid header value"));
}

/// Parses one `Name: value` per line.
pub(crate) fn parse(text: &str) -> Result<HeaderMap, HeaderError> {
    let header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let name: HeaderName = name.trim().parse().ok()?;
        (!RESERVED.contains(&name.as_str())).then_some((name, secret(value.trim())?))
    };
    let lines = text.lines().zip(1..).filter(|(text, _)| !text.trim().is_empty());
    lines.map(|(text, line)| header(text).ok_or(HeaderError::Line(line))).collect()
}

fn secret(value: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(value).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_two_sources_of_authorization() {
        let webhook =
            crate::HttpWebhook::new("http://a:b@localhost/", &"A".repeat(32).into()).unwrap();
        assert_eq!(
            webhook.with_headers(&"Authorization: Bearer t".into()).err(),
            Some(HeaderError::Authorization)
        );
    }

    #[test]
    fn parses_header_lines_and_names_a_bad_one() {
        let headers = parse("X-Key: a:b \r\n\r\nAuthorization: Bearer t\r\n").unwrap();
        assert_eq!([&headers["x-key"], &headers["authorization"]], ["a:b", "Bearer t"]);
        for bad in ["hunter2", "Webhook-Id: 1", "a b: c"] {
            assert_eq!(parse(&format!("A: b\n{bad}")), Err(HeaderError::Line(2)));
        }
    }
}
