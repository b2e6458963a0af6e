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

/// Rewrites a time in RFC 3339, if it is a date, or is written as the console or psql prints it. A
/// time without a zone is in UTC, as in the console's tables.
pub fn normalize(text: &str) -> Option<String> {
    // The console follows a time with the reader's local time.
    let text = text.split(" · ").next()?.trim_end_matches("UTC").trim();
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));
    let (clock, zone) = time.split_at(time.find(['Z', '+', '-']).unwrap_or(time.len()));
    let clock = clock.trim();

    let seconds = if clock.len() == "00:00".len() { ":00" } else { "" };
    let zone_ending = match zone.len() {
        0 => "Z",
        // psql omits the minutes of an offset such as `-03`.
        3 => ":00",
        _ => "",
    };
    let normal = format!("{date}T{clock}{seconds}{zone}{zone_ending}");
    parse(&normal).map(|_| normal)
}

/// Whether a timestamp is before the present.
pub fn is_past(text: &str) -> bool {
    OffsetDateTime::parse(text, &Rfc3339).is_ok_and(|at| at < OffsetDateTime::now_utc())
}

#[cfg(test)]
mod tests {
    use super::normalize;

    #[test]
    fn normalizes_the_times_that_people_copy() {
        for (text, normal) in [
            ("2027-01-04 21:22:44 UTC", "2027-01-04T21:22:44Z"),
            ("2027-01-04 21:22:44 UTC · 10:22:44 PM local", "2027-01-04T21:22:44Z"),
            ("2027-01-04 21:22", "2027-01-04T21:22:00Z"),
            ("2027-01-04", "2027-01-04T00:00:00Z"),
            ("2027-01-04 21:22:44.5-03", "2027-01-04T21:22:44.5-03:00"),
            ("2027-01-04T21:22:44+05:30", "2027-01-04T21:22:44+05:30"),
        ] {
            assert_eq!(normalize(text).as_deref(), Some(normal));
        }
        for text in ["", "yesterday", "2027-02-30", "04/01/2027", "2027-01-04 21:22:44 CET"] {
            assert_eq!(normalize(text), None, "{text}");
        }
    }
}
