//! Converts Avro's logical types, such as decimals and timestamps, to and from JSON strings, and
//! derives their schemas.
//!
//! Invariant: a value that the type cannot hold exactly is rejected.

use super::Kind;
use crate::json_schema::text;
use num_bigint::{BigInt, Sign};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A decimal with more digits is treated as bytes. The Go client validates with the derived
/// patterns, and Go's regular expressions allow no higher repetition count.
const MAX_PRECISION: usize = 1_000;
/// Patterns for a year and for a leap year.
/// `NANOSECOND_YEARS` has only the years that fit in 64 bits of nanoseconds.
const YEARS: [&str; 2] =
    ["[0-9]{4}", "[0-9]{2}(?:0[48]|[2468][048]|[13579][26])|(?:[02468][048]|[13579][26])00"];
const NANOSECOND_YEARS: [&str; 2] = [
    "167[89]|16[89][0-9]|(?:1[7-9]|2[01])[0-9]{2}|22[0-5][0-9]|226[01]",
    "168[048]|169[26]|(?:1[7-9]|2[01])(?:0[48]|[2468][048]|[13579][26])|2000|22(?:0[48]|[24][048]|[135][26]|60)",
];
/// The fractional digits of a second in a count of nanoseconds.
const NANOSECOND_DIGITS: u32 = 9;
const SECONDS_PER_DAY: i128 = 86_400;
const EPOCH_DATE: &str = "1970-01-01T";
const MIDNIGHT: &str = "T00:00:00Z";

/// A variant's `u32` is its precision, in fractional digits of a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logical {
    Decimal(Decimal),
    Uuid,
    Date,
    Time(u32),
    Timestamp(u32),
    LocalTimestamp(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Decimal {
    precision: usize,
    scale: usize,
    /// The magnitude of a negative scale, which Kafka Connect writes. `scale` is then 0.
    zeros: usize,
}

/// The JSON Schema of an RFC 3339 time with at most `digits` significant fractional digits. With
/// `counts_nanoseconds`, only the years in `NANOSECOND_YEARS` are allowed.
pub(crate) fn timestamp_schema(digits: u32, counts_nanoseconds: bool) -> Value {
    let date = date_pattern(counts_nanoseconds);
    let time = time_pattern(digits);
    let mut schema = text(
        &format!("{date}T{time}(?:Z|[+-](?:[01][0-9]|2[0-3]):[0-5][0-9])"),
        "2026-01-31T09:30:00Z",
    );
    schema["format"] = "date-time".into();
    schema
}

fn date_pattern(counts_nanoseconds: bool) -> String {
    // Every month and day except 29 February.
    const DAYS: &str = "(?:0[1-9]|1[0-2])-(?:0[1-9]|1[0-9]|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31";
    let [years, leap_years] = if counts_nanoseconds { NANOSECOND_YEARS } else { YEARS };
    format!("(?:(?:{years})-(?:{DAYS})|(?:{leap_years})-02-29)")
}

fn time_pattern(digits: u32) -> String {
    format!(r"(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:\.[0-9]{{1,{digits}}}0*)?")
}

impl Logical {
    /// Whether every stored value of the `writer`'s logical type means the same under the
    /// `reader`'s.
    pub(super) fn is_read_as(writer: Option<Self>, reader: Option<Self>) -> bool {
        match (writer, reader) {
            (Some(Self::Decimal(writer)), Some(Self::Decimal(reader))) => {
                (writer.scale, writer.zeros) == (reader.scale, reader.zeros)
                    && writer.precision <= reader.precision
            }
            (Some(Self::Uuid), None) => true,
            _ => writer == reader,
        }
    }

    /// `None` also for an unknown or invalid logical type, which Avro's specification says to
    /// ignore.
    pub(super) fn of(definition: &Value, kind: &Kind) -> Option<Self> {
        Some(match (definition["logicalType"].as_str()?, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed(_)) => Self::Decimal(Decimal::of(definition)?),
            ("uuid", Kind::String) => Self::Uuid,
            ("date", Kind::Int) => Self::Date,
            ("time-millis", Kind::Int) => Self::Time(3),
            ("time-micros", Kind::Long) => Self::Time(6),
            ("timestamp-millis", Kind::Long) => Self::Timestamp(3),
            ("timestamp-micros", Kind::Long) => Self::Timestamp(6),
            ("timestamp-nanos", Kind::Long) => Self::Timestamp(9),
            ("local-timestamp-millis", Kind::Long) => Self::LocalTimestamp(3),
            ("local-timestamp-micros", Kind::Long) => Self::LocalTimestamp(6),
            ("local-timestamp-nanos", Kind::Long) => Self::LocalTimestamp(9),
            _ => return None,
        })
    }

    pub(super) fn json_schema(self, kind: &Kind) -> Value {
        match self {
            Self::Decimal(decimal) => decimal.json_schema(kind),
            Self::Uuid => text(
                "[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}",
                "019f2d1c-7a6b-7c11-9d55-3f0e8a1b2c3d",
            ),
            Self::Date => {
                serde_json::json!({ "type": "string", "format": "date", "pattern": format!("^{}$", date_pattern(false)), "examples": ["2026-01-31"] })
            }
            Self::Time(digits) => text(&time_pattern(digits), "09:30:00"),
            Self::Timestamp(digits) => timestamp_schema(digits, digits == NANOSECOND_DIGITS),
            Self::LocalTimestamp(digits) => text(
                &format!("{}T{}", date_pattern(digits == NANOSECOND_DIGITS), time_pattern(digits)),
                "2026-01-31T09:30:00",
            ),
        }
    }

    /// What a value must be, for an error message.
    pub(super) fn rule(self) -> String {
        match self {
            Self::Decimal(Decimal { precision, zeros: zeros @ 1.., .. }) => {
                format!(
                    "a decimal string with at most {precision} digits followed by {zeros} zeros"
                )
            }
            Self::Decimal(Decimal { precision, scale, .. }) => format!(
                "a decimal string with at most {} digits before the point and {scale} after it",
                precision - scale
            ),
            Self::Uuid => "a UUID".to_owned(),
            Self::Date => "an ISO 8601 date".to_owned(),
            Self::Time(digits) => {
                format!("an ISO 8601 time of day with at most {digits} fractional digits")
            }
            Self::Timestamp(digits) => {
                format!("an ISO 8601 timestamp with a zone and at most {digits} fractional digits")
            }
            Self::LocalTimestamp(digits) => format!(
                "an ISO 8601 timestamp without a zone and with at most {digits} fractional digits"
            ),
        }
    }

    /// The prefix and suffix that complete a temporal value to an RFC 3339 time, and the
    /// nanoseconds of its unit.
    fn temporal(self) -> Option<(&'static str, &'static str, i128)> {
        let unit = |digits: u32| 10_i128.pow(NANOSECOND_DIGITS - digits);
        match self {
            Self::Date => Some(("", MIDNIGHT, SECONDS_PER_DAY * unit(0))),
            Self::Time(digits) => Some((EPOCH_DATE, "Z", unit(digits))),
            Self::Timestamp(digits) => Some(("", "", unit(digits))),
            Self::LocalTimestamp(digits) => Some(("", "Z", unit(digits))),
            Self::Decimal(_) | Self::Uuid => None,
        }
    }

    /// The number of this type's units since the epoch, or since midnight for a time of day.
    pub(super) fn parse_time(self, text: &str) -> Option<i64> {
        let (prefix, suffix, unit) = self.temporal()?;
        // The parser ignores digits beyond nanoseconds.
        let fraction = text
            .split_once('.')
            .map_or("", |(_, rest)| rest)
            .bytes()
            .take_while(u8::is_ascii_digit);

        let nanos = OffsetDateTime::parse(&[prefix, text, suffix].concat(), &Rfc3339)
            .ok()?
            .unix_timestamp_nanos();
        let is_exact = nanos % unit == 0
            && fraction.skip(NANOSECOND_DIGITS as usize).all(|digit| digit == b'0');
        i64::try_from(nanos / unit).ok().filter(|_| is_exact)
    }

    /// `None` outside the years 0 to 9999, or outside one day for a time.
    pub(super) fn format_time(self, units: i64) -> Option<String> {
        let (prefix, suffix, unit) = self.temporal()?;
        let text = OffsetDateTime::from_unix_timestamp_nanos(i128::from(units) * unit)
            .ok()?
            .format(&Rfc3339)
            .ok()?;
        Some(text.strip_prefix(prefix)?.strip_suffix(suffix)?.to_owned())
    }
}

impl Decimal {
    fn of(definition: &Value) -> Option<Self> {
        // Registered schemas also spell a scale as `"2"` or `2.0`.
        let scale: i32 = match &definition["scale"] {
            Value::Null => 0,
            Value::String(text) => text.parse().ok()?,
            number => number.as_f64()?.to_string().parse().ok()?,
        };
        let digits = |count: i32| usize::try_from(count).unwrap_or(0);
        let (scale, zeros) = (digits(scale), digits(scale.saturating_neg()));
        let precision = usize::try_from(definition["precision"].as_u64()?).ok()?;
        let is_valid =
            (scale.max(1)..=MAX_PRECISION).contains(&precision) && zeros <= MAX_PRECISION;
        is_valid.then_some(Self { precision, scale, zeros })
    }

    fn json_schema(self, kind: &Kind) -> Value {
        let Self { mut precision, scale, zeros } = self;
        // A registry accepts more digits than a fixed type can hold.
        // One bit is the sign, and log10(2) > 0.3010299.
        if let Kind::Fixed(size) = kind {
            precision = precision.min((size * 8).saturating_sub(1) * 3_010_299 / 10_000_000);
        }

        let whole = match (precision.saturating_sub(scale), zeros) {
            (0, _) => "0".to_owned(),
            (digits, 0) => format!("[0-9]{{1,{digits}}}"),
            // A negative scale allows 0, and numbers that end in that many zeros.
            (digits, _) => format!("(?:0|[0-9]{{1,{digits}}}0{{{zeros}}})"),
        };

        let (fraction, example) = match scale {
            0 => ("0".to_owned(), format!("1{}", "0".repeat(zeros))),
            _ if scale <= precision => (format!("[0-9]{{1,{scale}}}"), "0.5".to_owned()),
            // A fixed type holds fewer digits than the scale, so the fraction starts with zeros.
            _ => {
                let leading = scale - precision;
                let fraction = format!("(?:0|0{{{leading}}}[0-9]{{0,{precision}}})");
                (fraction, "0".to_owned())
            }
        };
        text(&format!(r"-?{whole}(?:\.{fraction}0*)?"), &example)
    }

    /// The unscaled value in two's complement, with at least `size` bytes.
    pub(super) fn parse(self, text: &str, size: usize) -> Option<Vec<u8>> {
        let (sign, digits) = text.strip_prefix('-').map_or(("", text), |digits| ("-", digits));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let is_number =
            |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        let significant_whole = whole.trim_start_matches('0');
        let significant_fraction = fraction.trim_end_matches('0');
        let scale = self.scale;
        let significant_whole = match significant_whole {
            "" => "",
            _ => significant_whole.strip_suffix(&"0".repeat(self.zeros))?,
        };

        if !is_number(whole)
            || !is_number(fraction)
            || significant_fraction.len() > scale
            || significant_whole.len() > self.precision - scale
        {
            return None;
        }

        // The fraction is padded to the scale. The leading 0 gives the value zero a digit.
        let unscaled: BigInt =
            format!("{sign}0{significant_whole}{significant_fraction:0<scale$}").parse().ok()?;
        let bytes = unscaled.to_signed_bytes_be();
        let padding = if unscaled.sign() == Sign::Minus { 0xFF } else { 0 };
        Some([vec![padding; size.saturating_sub(bytes.len())], bytes].concat())
    }

    /// The decimal text of an unscaled value in two's complement.
    pub(super) fn format(self, bytes: &[u8]) -> Option<String> {
        // The conversion to digits takes quadratic time, so the size is limited. A digit needs
        // fewer than four bits.
        let unscaled = Some(BigInt::from_signed_bytes_be(bytes))
            .filter(|number| number.bits() <= 4 * MAX_PRECISION as u64)?;
        let unscaled = unscaled * BigInt::from(10).pow(u32::try_from(self.zeros).ok()?);
        let digits =
            format!("{:0>width$}", unscaled.magnitude().to_string(), width = self.scale + 1);
        let (whole, fraction) = digits.split_at(digits.len() - self.scale);
        let sign = if unscaled.sign() == Sign::Minus { "-" } else { "" };
        Some([sign, whole, if fraction.is_empty() { "" } else { "." }, fraction].concat())
    }
}
