//! Timestamps on the wire: RFC 3339, in UTC.

use domain_core::instant::DatabaseInstant;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Formats an instant. Returns an empty string if RFC 3339 cannot express it.
pub fn format(at: DatabaseInstant) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at.epoch_micros()) * 1_000);
    at.ok().and_then(|at| at.format(&Rfc3339).ok()).unwrap_or_default()
}

/// Parses a timestamp with any UTC offset, truncating it to microseconds.
pub fn parse(text: &str) -> Option<DatabaseInstant> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    let micros = i64::try_from(at.unix_timestamp_nanos() / 1_000).ok()?;
    Some(DatabaseInstant::from_epoch_micros(micros))
}

/// Whether a timestamp is before the present.
pub fn is_past(text: &str) -> bool {
    OffsetDateTime::parse(text, &Rfc3339).is_ok_and(|at| at < OffsetDateTime::now_utc())
}
