//! A table's definition, and the Kafka Connect type that Debezium's PostgreSQL connector gives each
//! column.

use super::{Field, Kind};
use crate::wire::quote;
use serde::Deserialize;

/// A table or view.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Table {
    /// The qualified name, quoted where SQL requires it.
    pub name: String,
    /// The qualified name without quotes.
    pub debezium_name: String,
    /// Its columns.
    pub columns: Vec<Column>,
    /// The publications that carry its inserts.
    pub publications: Vec<Publication>,
    /// The logical replication slots of its database.
    pub slots: Vec<String>,
}

/// A column.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Column {
    /// Its name.
    pub name: String,
    /// The type's name in `pg_type`, such as `int8`.
    pub type_name: String,
    /// The type modifier, which is the precision of a timestamp.
    pub precision: Option<i32>,
    /// Whether it allows nulls.
    pub nullable: bool,
    /// Its default expression.
    pub default: Option<String>,
    /// The labels of an enum type.
    pub labels: Option<Vec<String>>,
}

/// A publication of a table.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Publication {
    /// Its name.
    pub name: String,
    /// Whether it has a row filter on the table.
    pub filtered: bool,
    /// Whether it includes other tables, or will include future ones.
    pub other_tables: bool,
}

/// The connector's `time.precision.mode`, which applies to `date` and `timestamp` but not to
/// `timestamptz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeMode {
    Adaptive,
    Connect,
    IsoString,
    Microseconds,
    Nanoseconds,
}

impl TimeMode {
    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "adaptive" | "adaptive_time_microseconds" => Self::Adaptive,
            "connect" => Self::Connect,
            "isostring" => Self::IsoString,
            "microseconds" => Self::Microseconds,
            "nanoseconds" => Self::Nanoseconds,
            _ => return None,
        })
    }
}

/// Why Debezium's representation of a column cannot be reproduced.
#[derive(Debug, thiserror::Error)]
pub(super) enum ColumnError {
    #[error("table {table} has no column {column}")]
    Missing { table: String, column: String },
    #[error(
        "column {column} has the type {type_name}; the supported types are text, json, uuid, enums, integers, \
         boolean, date and timestamps"
    )]
    Type { column: String, type_name: String },
    #[error("column {0} is not reproduced with this time.precision.mode")]
    TimeMode(String),
    #[error("column {0} has a constant date or time as its default")]
    ConstantDefault(String),
}

const EPOCH: &str = "1970-01-01T00:00:00";

impl Column {
    /// The column without a converter, and the members of its Connect schema.
    pub(super) fn field(&self, time: TimeMode) -> Result<(Field, String), ColumnError> {
        let digits = self.precision.unwrap_or(6);
        // The last part is the value that stands in for a default that a function computes.
        let (kind, connect_type, name, computed) = match self.type_name.as_str() {
            _ if self.labels.is_some() => (Kind::Text, "string", "data.Enum", ""),
            "text" | "varchar" | "bpchar" => (Kind::Text, "string", "", ""),
            "json" | "jsonb" => (Kind::Text, "string", "data.Json", "{}"),
            "uuid" => (Kind::Text, "string", "data.Uuid", "00000000-0000-0000-0000-000000000000"),
            "int2" => (Kind::Number, "int16", "", "0"),
            "int4" => (Kind::Number, "int32", "", "0"),
            "int8" => (Kind::Number, "int64", "", "0"),
            "bool" => (Kind::Boolean, "boolean", "", "false"),
            "date" => match time {
                TimeMode::Connect => (Kind::Date, "int32", "data.Date", "0"),
                TimeMode::IsoString => (Kind::Zoned, "string", "time.IsoDate", "1970-01-01Z"),
                _ => (Kind::Date, "int32", "time.Date", "0"),
            },
            "timestamp" => match time {
                TimeMode::Connect => (Kind::Millis, "int64", "data.Timestamp", "0"),
                TimeMode::IsoString => {
                    (Kind::Zoned, "string", "time.IsoTimestamp", "1970-01-01T00:00:00Z")
                }
                TimeMode::Nanoseconds => (Kind::Micros, "int64", "time.NanoTimestamp", "0"),
                TimeMode::Adaptive if digits <= 3 => (Kind::Millis, "int64", "time.Timestamp", "0"),
                _ => (Kind::Micros, "int64", "time.MicroTimestamp", "0"),
            },
            "timestamptz" => (Kind::Zoned, "string", "time.ZonedTimestamp", EPOCH),
            other => {
                let column = self.name.clone();
                let type_name = other.to_owned();
                return Err(ColumnError::Type { column, type_name });
            }
        };

        let zoned = self.type_name == "timestamptz";
        let default = match self.default.as_deref().map(parse_default) {
            None | Some(Default::Null) => None,
            Some(Default::Computed) if zoned => {
                let fraction = "0".repeat(usize::try_from(digits).unwrap_or(0));
                let point = if fraction.is_empty() { "" } else { "." };
                Some(format!("{computed}{point}{fraction}Z"))
            }
            Some(Default::Computed) => Some(computed.to_owned()),
            Some(Default::Literal(_)) if self.is_temporal() => {
                return Err(ColumnError::ConstantDefault(self.name.clone()));
            }
            Some(Default::Literal(text)) => Some(text),
        };

        let mut schema = format!(r#""type":"{connect_type}","optional":{}"#, self.nullable);
        if !name.is_empty() {
            let package = match (time, kind) {
                (TimeMode::Connect, Kind::Date | Kind::Millis) => "org.apache.kafka.connect",
                _ => "io.debezium",
            };
            schema += &format!(r#","name":"{package}.{name}","version":1"#);
        }

        if let Some(labels) = &self.labels {
            schema += &format!(r#","parameters":{{"allowed":{}}}"#, quote(&labels.join(",")));
        }

        match &default {
            Some(text) if kind.is_string() => schema += &format!(r#","default":{}"#, quote(text)),
            Some(text) => schema += &format!(r#","default":{text}"#),
            None => {}
        }

        let field = Field {
            kind,
            digits: match (time, kind) {
                (TimeMode::Nanoseconds, Kind::Micros) => Some(9),
                _ => zoned.then_some(digits),
            },
            default: default.filter(|_| self.nullable),
            ..Field::text(&self.name)
        };
        Ok((field, schema))
    }

    pub(super) fn is_temporal(&self) -> bool {
        matches!(self.type_name.as_str(), "date" | "timestamp" | "timestamptz")
    }
}

impl Field {
    /// A column in PostgreSQL's text form.
    pub(super) fn text(column: &str) -> Self {
        Self {
            column: column.to_owned(),
            kind: Kind::Text,
            digits: None,
            default: None,
            json: false,
            schema: None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Default {
    Null,
    Computed,
    Literal(String),
}

/// Reads an expression as `pg_get_expr` prints it.
fn parse_default(expression: &str) -> Default {
    let expression = expression.trim_start_matches('(');
    if let Some(quoted) = expression.strip_prefix('\'') {
        // Two quotes stand for one, so the literal ends at the first single one.
        let mut text = String::new();
        let mut rest = quoted;
        while let Some((part, after)) = rest.split_once('\'') {
            text += part;
            let Some(after) = after.strip_prefix('\'') else {
                break;
            };
            text.push('\'');
            rest = after;
        }
        Default::Literal(text)
    } else if expression.starts_with("NULL::") {
        Default::Null
    } else if matches!(expression, "true" | "false") || expression.parse::<i64>().is_ok() {
        Default::Literal(expression.to_owned())
    } else {
        Default::Computed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_default_expressions() {
        let literal = |text: &str| Default::Literal(text.to_owned());
        for (expression, expected) in [
            ("'it''s'::text", literal("it's")),
            ("''::character varying", literal("")),
            ("'-3'::integer", literal("-3")),
            ("3", literal("3")),
            ("NULL::character varying", Default::Null),
            ("nextval('outbox_id_seq'::regclass)", Default::Computed),
            ("CURRENT_TIMESTAMP", Default::Computed),
            ("(now() AT TIME ZONE 'utc'::text)", Default::Computed),
        ] {
            assert_eq!(parse_default(expression), expected, "{expression}");
        }
    }
}
