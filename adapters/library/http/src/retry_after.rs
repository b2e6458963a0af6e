//! The `Retry-After` header: a number of seconds or an HTTP date (RFC 9110, section 10.2.3).

use std::time::{Duration, UNIX_EPOCH};

/// The time to wait from `now`, which is the Unix time. `None` if the value is invalid or past.
pub fn parse_retry_after(value: &str, now: Duration) -> Option<Duration> {
    let until = || httpdate::parse_http_date(value).ok()?.duration_since(UNIX_EPOCH + now).ok();
    value.parse().map(Duration::from_secs).ok().or_else(until)
}
