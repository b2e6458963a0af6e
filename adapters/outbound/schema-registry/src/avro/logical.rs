//! Avro's logical types, which are strings in JSON.
//!
//! Invariant: a value that the type cannot hold exactly is rejected.

use super::Kind;
use crate::json_schema::text;
use num_bigint::{BigInt, Sign};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A decimal with more digits is treated as bytes. Go's patterns allow no longer repetition.
const MAX_PRECISION: usize = 1_000;
const DATE: &str = "[0-9]{4}-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])";
const EPOCH_DATE: &str = "1970-01-01T";
const MIDNIGHT: &str = "T00:00:00Z";

/// The number in a variant is that of the fractional digits of a second.
#[derive(Debug, Clone, Copy)]
pub(super) enum Logical {
    Decimal(Decimal),
    Uuid,
    Date,
    Time(u32),
    Timestamp(u32),
    LocalTimestamp(u32),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Decimal {
    precision: usize,
    scale: usize,
}

/// An RFC 3339 time with at most this many significant fractional digits.
pub(crate) fn timestamp_schema(digits: u32) -> Value {
    let mut schema = text(
        &format!(
            "{DATE}T{}(?:Z|[+-][0-9]{{2}}:[0-9]{{2}})",
            time_pattern(digits)
        ),
        "2026-01-31T09:30:00Z",
    );
    schema["format"] = "date-time".into();
    schema
}

fn time_pattern(digits: u32) -> String {
    format!(r"(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:\.[0-9]{{1,{digits}}}0*)?")
}

impl Logical {
    /// `None` also for an unknown or invalid logical type, which Avro's specification says to ignore.
    pub(super) fn of(definition: &Value, kind: &Kind) -> Option<Self> {
        let number = |name: &str| usize::try_from(definition[name].as_u64()?).ok();
        Some(match (definition["logicalType"].as_str()?, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed(_)) => {
                let scale = number("scale").unwrap_or(0);
                let precision = number("precision")
                    .filter(|digits| (scale.max(1)..=MAX_PRECISION).contains(digits))?;
                Self::Decimal(Decimal { precision, scale })
            }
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

    pub(super) fn json_schema(self) -> Value {
        match self {
            Self::Decimal(Decimal { precision, scale }) => {
                let whole = if precision == scale {
                    "0".to_owned()
                } else {
                    format!("[0-9]{{1,{}}}", precision - scale)
                };
                let fraction = if scale == 0 {
                    "0".to_owned()
                } else {
                    format!("[0-9]{{1,{scale}}}")
                };
                text(
                    &format!(r"-?{whole}(?:\.{fraction}0*)?"),
                    if scale == 0 { "1" } else { "0.5" },
                )
            }
            Self::Uuid => text(
                "[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}",
                "019f2d1c-7a6b-7c11-9d55-3f0e8a1b2c3d",
            ),
            Self::Date => {
                serde_json::json!({ "type": "string", "format": "date", "pattern": format!("^{DATE}$"), "examples": ["2026-01-31"] })
            }
            Self::Time(digits) => text(&time_pattern(digits), "09:30:00"),
            Self::Timestamp(digits) => timestamp_schema(digits),
            Self::LocalTimestamp(digits) => text(
                &format!("{DATE}T{}", time_pattern(digits)),
                "2026-01-31T09:30:00",
            ),
        }
    }

    /// What a value must be, for an error message.
    pub(super) fn rule(self) -> String {
        match self {
            Self::Decimal(Decimal { precision, scale }) => format!(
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

    /// The prefix and suffix that complete a temporal value to an RFC 3339 time, and the nanoseconds of its unit.
    fn temporal(self) -> Option<(&'static str, &'static str, i128)> {
        let unit = |digits: u32| 10_i128.pow(9 - digits);
        match self {
            Self::Date => Some(("", MIDNIGHT, 86_400 * unit(0))),
            Self::Time(digits) => Some((EPOCH_DATE, "Z", unit(digits))),
            Self::Timestamp(digits) => Some(("", "", unit(digits))),
            Self::LocalTimestamp(digits) => Some(("", "Z", unit(digits))),
            Self::Decimal(_) | Self::Uuid => None,
        }
    }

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
        i64::try_from(nanos / unit)
            .ok()
            .filter(|_| nanos % unit == 0 && fraction.skip(9).all(|digit| digit == b'0'))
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
    /// The unscaled value in two's complement, with at least `size` bytes.
    pub(super) fn parse(self, text: &str, size: usize) -> Option<Vec<u8>> {
        let (sign, digits) = text.split_at(text.starts_with('-').into());
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let is_number =
            |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        let (short_whole, short_fraction, scale) = (
            whole.trim_start_matches('0'),
            fraction.trim_end_matches('0'),
            self.scale,
        );
        if !is_number(whole)
            || !is_number(fraction)
            || short_fraction.len() > scale
            || short_whole.len() > self.precision - scale
        {
            return None;
        }
        let unscaled: BigInt = format!("{sign}0{short_whole}{short_fraction:0<scale$}")
            .parse()
            .ok()?;
        let bytes = unscaled.to_signed_bytes_be();
        let padding = if unscaled.sign() == Sign::Minus {
            0xFF
        } else {
            0
        };
        Some([vec![padding; size.saturating_sub(bytes.len())], bytes].concat())
    }

    pub(super) fn format(self, bytes: &[u8]) -> Option<String> {
        // The conversion to digits takes quadratic time.
        let unscaled = Some(BigInt::from_signed_bytes_be(bytes))
            .filter(|number| number.bits() <= 4 * MAX_PRECISION as u64)?;
        let digits = format!(
            "{:0>width$}",
            unscaled.magnitude().to_string(),
            width = self.scale + 1
        );
        let (whole, fraction) = digits.split_at(digits.len() - self.scale);
        let sign = if unscaled.sign() == Sign::Minus {
            "-"
        } else {
            ""
        };
        Some(
            [
                sign,
                whole,
                if fraction.is_empty() { "" } else { "." },
                fraction,
            ]
            .concat(),
        )
    }
}
