//! The plan by which the relay takes over (adopts) an existing outbox table, including how a row
//! becomes a record.
//!
//! Invariant: the JSON form is stored and read by the trigger's SQL, so a member's name and meaning
//! never change.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The contents of a plan file. It holds no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The table's qualified name, quoted where SQL requires it.
    pub table: String,
    /// The connector that publishes the table now, if there is one.
    pub source: Option<Source>,
    /// How a row becomes a record.
    pub mapping: Mapping,
}

/// Where a connector reads the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    /// Its replication slot.
    pub slot: String,
    /// Its publication.
    pub publication: String,
    /// Its REST address. Without one, the operator stops and starts the connector.
    pub connector: Option<Connector>,
}

/// A connector on a Kafka Connect cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Connector {
    /// The cluster's REST URL.
    pub url: String,
    /// The connector's name.
    pub name: String,
}

/// How a row becomes a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mapping {
    /// The row's id, which becomes the event id if it is valid and unused.
    pub id: Field,
    /// The record key.
    pub key: Field,
    /// The record value, before `encoding`.
    pub payload: Field,
    /// How the topic is computed.
    pub route: Route,
    /// The allowed topics and the contract of each. A row for any other topic is quarantined.
    pub topics: BTreeMap<String, String>,
    /// The record's headers, in order.
    pub headers: Vec<Header>,
    /// The record timestamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<Field>,
    /// The columns that are placed in the value beside the payload.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub envelope: Vec<Field>,
    /// The `encoding` member of each event; absent if the payload is sent as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Value>,
    /// The view that has these columns, for a polled table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub view: Option<View>,
}

/// A column and its conversion to text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Field {
    /// The column's name.
    pub column: String,
    /// Debezium's representation of its type.
    pub kind: Kind,
    /// The digits of a second's fraction. [`Kind::Zoned`] has none for a column without a time
    /// zone, which is written in its shortest form. With 9, [`Kind::Micros`] counts nanoseconds.
    /// With 3, [`Kind::Date`] and [`Kind::Millis`] are written as Kafka's default header converter
    /// writes a `java.util.Date`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digits: Option<i32>,
    /// The text that replaces a null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// Whether the JSON converter writes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub json: bool,
    /// The members of its Connect schema, if the JSON converter includes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
}

/// Debezium's representation of a column type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// PostgreSQL's text form, as a string.
    Text,
    /// An integer.
    Number,
    /// `true` or `false`.
    Boolean,
    /// Days since the Unix epoch.
    Date,
    /// Milliseconds since the Unix epoch.
    Millis,
    /// Microseconds since the Unix epoch.
    Micros,
    /// An ISO 8601 string in UTC.
    Zoned,
}

/// A record header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    /// Its name.
    pub name: String,
    /// Its value.
    pub field: Field,
}

/// The event router's topic rule, in the syntax of PostgreSQL's `regexp_replace`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// The column that selects the topic.
    pub field: Field,
    /// A value that does not match this expression entirely is the topic itself.
    pub pattern: String,
    /// The topic of a value that matches.
    pub replacement: String,
}

impl Kind {
    /// Whether JSON has the value in quotes.
    pub(super) fn is_string(self) -> bool {
        matches!(self, Self::Text | Self::Zoned)
    }
}

/// The view through which a polled table is read. The mapping's columns are the view's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct View {
    /// Its qualified name, quoted where SQL requires it.
    pub name: String,
    /// Its column that identifies the table's row: `row_id` if it has one, otherwise `id`.
    pub row_column: String,
    /// The table's column with that value.
    pub table_column: String,
    /// How long the table must have had no update before the poller counts as stopped.
    pub quiet_seconds: u32,
}

impl View {
    /// The names that the table's trigger is generated from.
    pub fn source(&self) -> [&str; 3] {
        [&self.name, &self.row_column, &self.table_column]
    }
}
