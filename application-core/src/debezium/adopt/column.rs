//! A table's definition, and the Kafka Connect type that Debezium's PostgreSQL connector gives each
//! column. The relay uses them to reproduce the records of a connector that it replaces.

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
/// The fractional digits of a timestamp whose type has no modifier.
const DEFAULT_PRECISION: i32 = 6;
const MILLISECOND_DIGITS: i32 = 3;
const NANOSECOND_DIGITS: i32 = 9;

/// How Debezium represents a column's type.
struct Representation {
    kind: Kind,
    connect_type: &'static str,
    /// The logical type's name within its package; empty for a plain type.
    logical_name: &'static str,
    /// The value that Debezium substitutes for a default that a function computes.
    placeholder: &'static str,
}

impl Representation {
    fn plain(kind: Kind, connect_type: &'static str, placeholder: &'static str) -> Self {
        Self { kind, connect_type, logical_name: "", placeholder }
    }

    fn string(kind: Kind, logical_name: &'static str, placeholder: &'static str) -> Self {
        Self { kind, connect_type: "string", logical_name, placeholder }
    }

    /// A date or time that is counted from the Unix epoch.
    fn since_epoch(kind: Kind, connect_type: &'static str, logical_name: &'static str) -> Self {
        Self { kind, connect_type, logical_name, placeholder: "0" }
    }
}

impl Column {
    /// How the column's value becomes text before any Connect converter is applied, and the JSON
    /// members of its Connect schema.
    pub(super) fn field(&self, time: TimeMode) -> Result<(Field, String), ColumnError> {
        let representation = self.representation(time)?;
        let default = self.default_value(representation.placeholder)?;
        let schema = self.schema_members(&representation, time, default.as_deref());

        let kind = representation.kind;
        let field = Field {
            kind,
            // `digits` selects a variant of `kind`: nine make `Micros` count nanoseconds, and a
            // `timestamptz` is written with its own precision.
            digits: match (time, kind) {
                (TimeMode::Nanoseconds, Kind::Micros) => Some(NANOSECOND_DIGITS),
                _ => self.has_time_zone().then_some(self.fraction_digits()),
            },
            // The default replaces nulls, so only a nullable column needs it.
            default: default.filter(|_| self.nullable),
            ..Field::text(&self.name)
        };
        Ok((field, schema))
    }

    fn fraction_digits(&self) -> i32 {
        self.precision.unwrap_or(DEFAULT_PRECISION)
    }

    fn has_time_zone(&self) -> bool {
        self.type_name == "timestamptz"
    }

    /// The last argument of `plain` and `string` is the placeholder for a computed default.
    /// `Kind::Zoned` is an ISO 8601 string in UTC.
    fn representation(&self, time: TimeMode) -> Result<Representation, ColumnError> {
        let (plain, string) = (Representation::plain, Representation::string);
        let since_epoch = Representation::since_epoch;

        Ok(match self.type_name.as_str() {
            _ if self.labels.is_some() => string(Kind::Text, "data.Enum", ""),
            "text" | "varchar" | "bpchar" => plain(Kind::Text, "string", ""),
            "json" | "jsonb" => string(Kind::Text, "data.Json", "{}"),
            "uuid" => string(Kind::Text, "data.Uuid", "00000000-0000-0000-0000-000000000000"),
            "int2" => plain(Kind::Number, "int16", "0"),
            "int4" => plain(Kind::Number, "int32", "0"),
            "int8" => plain(Kind::Number, "int64", "0"),
            "bool" => plain(Kind::Boolean, "boolean", "false"),
            "date" => match time {
                TimeMode::Connect => since_epoch(Kind::Date, "int32", "data.Date"),
                TimeMode::IsoString => string(Kind::Zoned, "time.IsoDate", "1970-01-01Z"),
                _ => since_epoch(Kind::Date, "int32", "time.Date"),
            },
            "timestamp" => match time {
                TimeMode::Connect => since_epoch(Kind::Millis, "int64", "data.Timestamp"),
                TimeMode::IsoString => {
                    string(Kind::Zoned, "time.IsoTimestamp", "1970-01-01T00:00:00Z")
                }
                TimeMode::Nanoseconds => since_epoch(Kind::Micros, "int64", "time.NanoTimestamp"),
                TimeMode::Adaptive if self.fraction_digits() <= MILLISECOND_DIGITS => {
                    since_epoch(Kind::Millis, "int64", "time.Timestamp")
                }
                _ => since_epoch(Kind::Micros, "int64", "time.MicroTimestamp"),
            },
            "timestamptz" => string(Kind::Zoned, "time.ZonedTimestamp", EPOCH),
            other => {
                let column = self.name.clone();
                let type_name = other.to_owned();
                return Err(ColumnError::Type { column, type_name });
            }
        })
    }

    /// The default that Debezium declares for the column.
    fn default_value(&self, placeholder: &str) -> Result<Option<String>, ColumnError> {
        Ok(match self.default.as_deref().map(parse_default) {
            None | Some(ColumnDefault::Null) => None,
            Some(ColumnDefault::Computed) if self.has_time_zone() => {
                let fraction = "0".repeat(usize::try_from(self.fraction_digits()).unwrap_or(0));
                let point = if fraction.is_empty() { "" } else { "." };
                Some(format!("{placeholder}{point}{fraction}Z"))
            }
            Some(ColumnDefault::Computed) => Some(placeholder.to_owned()),
            Some(ColumnDefault::Literal(_)) if self.is_temporal() => {
                return Err(ColumnError::ConstantDefault(self.name.clone()));
            }
            Some(ColumnDefault::Literal(text)) => Some(text),
        })
    }

    /// The members of the column's Connect schema, as JSON without the enclosing braces.
    fn schema_members(
        &self,
        representation: &Representation,
        time: TimeMode,
        default: Option<&str>,
    ) -> String {
        let Representation { kind, connect_type, logical_name: name, .. } = *representation;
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

        match default {
            Some(text) if kind.is_string() => schema += &format!(r#","default":{}"#, quote(text)),
            Some(text) => schema += &format!(r#","default":{text}"#),
            None => {}
        }
        schema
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
enum ColumnDefault {
    Null,
    Computed,
    Literal(String),
}

/// Reads an expression as `pg_get_expr` prints it.
fn parse_default(expression: &str) -> ColumnDefault {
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
        ColumnDefault::Literal(text)
    } else if expression.starts_with("NULL::") {
        ColumnDefault::Null
    } else if matches!(expression, "true" | "false") || expression.parse::<i64>().is_ok() {
        ColumnDefault::Literal(expression.to_owned())
    } else {
        ColumnDefault::Computed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_default_expressions() {
        let literal = |text: &str| ColumnDefault::Literal(text.to_owned());
        for (expression, expected) in [
            ("'it''s'::text", literal("it's")),
            ("''::character varying", literal("")),
            ("'-3'::integer", literal("-3")),
            ("3", literal("3")),
            ("NULL::character varying", ColumnDefault::Null),
            ("nextval('outbox_id_seq'::regclass)", ColumnDefault::Computed),
            ("CURRENT_TIMESTAMP", ColumnDefault::Computed),
            ("(now() AT TIME ZONE 'utc'::text)", ColumnDefault::Computed),
        ] {
            assert_eq!(parse_default(expression), expected, "{expression}");
        }
    }
}
