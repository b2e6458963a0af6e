//! The W3C Trace Context headers that an event may carry.
//! The SQL function `append` applies the same rules.

/// The digits of the version, the trace id, the parent id and the flags in a `traceparent`.
const FIELD_LENGTHS: [usize; 4] = [2, 32, 16, 2];
/// Those fields with the hyphens between them.
const TRACEPARENT_LENGTH: usize = 55;
const MAX_TRACESTATE_MEMBERS: usize = 32;
/// A `tracestate` that is too long first loses the members that are longer than this.
const LONG_MEMBER_LENGTH: usize = 128;

/// Whether the text has the shape of a `traceparent` header.
pub fn is_traceparent(text: &str) -> bool {
    let hexadecimal = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-');
    text.split('-').map(str::len).eq(FIELD_LENGTHS) && text.bytes().all(hexadecimal)
}

/// Whether the text is at most 512 printable ASCII characters.
pub(crate) fn is_tracestate(text: &str) -> bool {
    text.len() <= 512 && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// Returns the `traceparent` and `tracestate` to send.
/// An unusable header is dropped, and is never an error.
pub fn normalize(
    traceparent: Option<&str>,
    tracestate: Option<&str>,
) -> (Option<String>, Option<String>) {
    let Some(traceparent) = traceparent.and_then(normalize_traceparent) else {
        return (None, None);
    };
    (Some(traceparent), tracestate.and_then(normalize_tracestate))
}

/// Whether a header is worth parsing.
/// The longest valid `tracestate` has 16,447 characters plus white space.
fn is_trace_header(text: &str) -> bool {
    text.len() <= 32_768 && text.bytes().all(|byte| matches!(byte, b'\t' | b' '..=b'~'))
}

/// A later version is downgraded to version 00, which keeps its ids and its sampled flag.
fn normalize_traceparent(header: &str) -> Option<String> {
    if !is_trace_header(header) {
        return None;
    }

    // A later version may add fields after the known ones.
    let (known, rest) = header.trim_ascii().split_at_checked(TRACEPARENT_LENGTH)?;
    if !is_traceparent(known) {
        return None;
    }
    let [version, trace_id, parent_id, flags] = Vec::from_iter(known.split('-')).try_into().ok()?;
    let is_zero = |id: &str| id.bytes().all(|byte| byte == b'0');
    if is_zero(trace_id) || is_zero(parent_id) {
        return None;
    }

    match version {
        "ff" => None,
        "00" => rest.is_empty().then(|| known.to_owned()),
        _ => {
            let sampled = u8::from_str_radix(flags, 16).ok()? & 1;
            (rest.is_empty() || rest.starts_with('-'))
                .then(|| format!("00-{trace_id}-{parent_id}-0{sampled}"))
        }
    }
}

/// Up to 512 printable characters are kept as they are. Otherwise white space is removed, and then
/// whole members until the rest fits: those over 128 characters first, and always from the end.
fn normalize_tracestate(header: &str) -> Option<String> {
    if !header.is_empty() && is_tracestate(header) {
        return Some(header.to_owned());
    }
    if !is_trace_header(header) {
        return None;
    }

    let mut members: Vec<_> = header
        .split(',')
        .map(str::trim_ascii)
        .filter(|member| !member.is_empty() && !member.contains('\t'))
        .take(MAX_TRACESTATE_MEMBERS)
        .collect();
    while !is_tracestate(&members.join(",")) {
        let long = members.iter().rposition(|member| member.len() > LONG_MEMBER_LENGTH);
        members.remove(long.unwrap_or(members.len() - 1));
    }
    (!members.is_empty()).then(|| members.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_headers_over_32_kib() {
        let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let padded = |text: &str, length: usize| text.to_owned() + &" ".repeat(length - text.len());
        let kept = normalize(Some(&padded(parent, 32_768)), Some(&padded("a=1", 32_768)));
        assert_eq!(kept, (Some(parent.to_owned()), Some("a=1".to_owned())));
        assert_eq!(normalize(Some(parent), Some(&padded("a=1", 32_769))).1, None);
        assert_eq!(normalize(Some(&padded(parent, 32_769)), None).0, None);
    }
}
