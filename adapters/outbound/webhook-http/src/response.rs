//! Classifies unsuccessful responses, following the Standard Webhooks specification.

use application_core::inbox::ports::Response;
use domain_core::inbox::schedule::FailureKind;
use http_body_util::BodyExt as _;
use library_http::{Incoming, StatusCode, header};
use std::time::Duration;
use tokio::time::timeout;

/// How much of a response body is kept.
const EXCERPT_BYTES: usize = 512;
/// How long that part is waited for.
const EXCERPT_TIMEOUT: Duration = Duration::from_millis(250);

/// Classifies a response and keeps the start of its body. `now` is the Unix time.
pub(crate) async fn read(
    response: &mut library_http::Response<Incoming>,
    now: Duration,
) -> Response {
    let status = response.status().as_u16();
    let retry_after =
        response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
    let kind = classify(status, retry_after, now);

    let mut excerpt = Vec::new();
    let read = async {
        while excerpt.len() < EXCERPT_BYTES
            && let Some(Ok(frame)) = response.body_mut().frame().await
        {
            let room = EXCERPT_BYTES - excerpt.len();
            excerpt.extend(frame.into_data().unwrap_or_default().into_iter().take(room));
        }
    };

    // A slow body is cut short.
    let _ = timeout(EXCERPT_TIMEOUT, read).await;

    // PostgreSQL cannot store a NUL in text.
    let excerpt = String::from_utf8_lossy(&excerpt).replace('\0', "\u{fffd}");
    Response { status, kind, excerpt }
}

/// Describes a status, with its usual remedy if retries alone cannot help. The caller prepends the
/// receiver's host name.
pub(crate) fn explain(status: StatusCode) -> String {
    let remedy = match status.as_u16() {
        401 | 403 => {
            "Check that the receiver has the subscription's `secret`, \
             and any `headers` or `basic-auth` that a gateway needs"
        }
        404 => "Check the subscription's `url`, and that the receiver is deployed",
        413 => "Raise the request size limit of the receiver and its proxies",
        _ => return format!("responded with {status}"),
    };
    format!("responded with {status}. {remedy}")
}

/// `now` is the Unix time.
fn classify(status: u16, retry_after: Option<&str>, now: Duration) -> FailureKind {
    let pause = retry_after.and_then(|value| library_http::parse_retry_after(value, now));
    match (status, pause) {
        (_, Some(pause)) => FailureKind::Throttled(pause),
        (429, _) => FailureKind::Throttled(Duration::ZERO),
        (410, _) => FailureKind::Gone,
        // These describe the sender or the route, not the event.
        (401 | 403 | 404 | 407 | 408, _) => FailureKind::Transient,
        (400..500, _) => FailureKind::Rejected,
        _ => FailureKind::Transient,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_retry_after_as_seconds_or_a_date() {
        let pause = |seconds| FailureKind::Throttled(Duration::from_secs(seconds));
        for (status, header, expected) in [
            (429, Some("20"), pause(20)),
            (503, Some("Thu, 01 Jan 1970 00:02:00 GMT"), pause(60)),
            (503, Some("Thu, 01 Jan 1970 00:00:01 GMT"), FailureKind::Transient),
            (429, Some("soon"), pause(0)),
            (429, None, pause(0)),
            (410, None, FailureKind::Gone),
            (422, None, FailureKind::Rejected),
        ] {
            assert_eq!(
                classify(status, header, Duration::from_secs(60)),
                expected,
                "{status} {header:?}"
            );
        }
    }
}
