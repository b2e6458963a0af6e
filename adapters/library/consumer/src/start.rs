//! The `start` setting of a subscription.

use crate::error::ConfigurationError;
use ::time::OffsetDateTime;
use ::time::format_description::well_known::Rfc3339;
use std::str::FromStr;
use std::time::SystemTime;

/// Where a new subscription begins.
/// Added partitions, and recreated or moved topics, are read from their first record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// The oldest record.
    #[default]
    Earliest,
    /// After the records that are committed when the subscription first runs. A topic that is
    /// missing then is read from its first record.
    Latest,
    /// Each partition's first record at or after this time, or else its end.
    Time(SystemTime),
    /// The offsets of this consumer group, once it has no members.
    Group(String),
}

impl Start {
    /// Rewrites a time as psql prints it, such as `2026-03-04 05:06:07+00`, in RFC 3339. Other text
    /// is unchanged.
    #[doc(hidden)]
    pub fn normalize(text: &str) -> String {
        let is_time = text.starts_with(|first: char| first.is_ascii_digit());
        let Some((date, time)) = text.split_once([' ', 'T']).filter(|_| is_time) else {
            return text.to_owned();
        };
        match time.rsplit_once(['+', '-']) {
            Some((_, hours)) if hours.len() == 2 => format!("{date}T{time}:00"),
            _ => format!("{date}T{time}"),
        }
    }
}

impl FromStr for Start {
    type Err = ConfigurationError;

    /// Parses `earliest`, `latest`, `group:NAME`, or a time with a zone in RFC 3339 or as psql
    /// prints it.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const RULE: &str = r#"must be "earliest", "latest", "group:NAME" or a time with a zone, such as "2026-12-01T00:00:00Z""#;
        match (text, text.strip_prefix("group:")) {
            ("earliest", _) => Ok(Self::Earliest),
            ("latest", _) => Ok(Self::Latest),
            (_, Some(name)) if !name.is_empty() => Ok(Self::Group(name.to_owned())),
            _ => OffsetDateTime::parse(&Self::normalize(text), &Rfc3339)
                .map(|time| Self::Time(time.into()))
                .map_err(|_| ConfigurationError(vec![RULE.to_owned()])),
        }
    }
}
