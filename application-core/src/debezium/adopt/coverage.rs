//! Before the relay replaces a Debezium connector, checks that the connector reads the whole table
//! and nothing else.
//!
//! Each problem is a [`Remark`] on a connector setting. A blocking one prevents the replacement,
//! which messages call adopting the table.
//!
//! Invariant: the connector must read all of the table. One that skips rows still advances its
//! offset, so those rows would count as published.

use super::route::{Pattern, PatternError};
use super::settings::has_reference;
use super::{Coverage, Filter, Plan, Remark, Replication, Source};
use crate::debezium::ports::connect::ConnectorConfig;
use crate::store::StoreError;
use serde::{Deserialize, Serialize};

/// The connector's settings that select tables and logical decoding messages.
pub(super) const TABLES: &str = "table.include.list";
const MESSAGES: &str = "message.prefix.include.list";
/// How many names a message lists.
const LISTED_NAMES: usize = 5;

/// A connector and the table that it is meant to read.
pub(super) struct Reader<'a> {
    pub(super) replication: &'a dyn Replication,
    pub(super) table: &'a str,
    pub(super) source: &'a Source,
    /// The connector's settings. They are empty if unknown, and then only the publication is
    /// checked.
    pub(super) config: &'a ConnectorConfig,
}

/// Which tables a connector would read if they were created.
/// The SQL function `unadopted_tables` reads the JSON form.
#[derive(Debug, Serialize, Deserialize)]
pub struct TableLists {
    schemas: Filter,
    tables: Filter,
    /// The other tables that matched when the plan was made.
    known: Vec<String>,
}

impl TableLists {
    /// Reads the lists of a plan's connector, if its settings are given, and warns if they can
    /// match future tables.
    pub async fn of(
        replication: &dyn Replication,
        plan: &Plan,
        config: &ConnectorConfig,
        remarks: &mut Vec<Remark>,
    ) -> Result<Option<Self>, StoreError> {
        let Some(source) = plan.source.as_ref().filter(|_| !config.0.is_empty()) else {
            return Ok(None);
        };

        let reader = Reader { replication, table: &plan.table, source, config };
        // Both are other tables that the lists match. The `unread` ones are not in the publication.
        let Coverage { others, unread, .. } = reader.coverage().await?;
        let [schemas, tables] =
            ["schema", "table"].map(|kind| reader.filter(kind).unwrap_or_default());

        let mut warn =
            |text| remarks.push(Remark { blocking: false, ..Remark::blocking(TABLES, text) });
        // An escaped dot is part of a plain name. Any other regular expression syntax is a pattern.
        let table_list = reader.setting(TABLES).replace(r"\.", ".");
        if table_list.contains(['*', '+', '?', '[', '|', '\\']) {
            warn(format!(
                "it can match tables that are created later, but only {} and its partitions are adopted. Adopt each new \
                 table before its first insert; `countersign status` reports those that are left out",
                plan.table
            ));
        }

        if !unread.is_empty() {
            warn(format!(
                "it matches {}, which the publication lacks; these are neither adopted nor reported",
                list(&unread)
            ));
        }
        Ok(Some(Self { schemas, tables, known: [others, unread].concat() }))
    }
}

impl Reader<'_> {
    /// The parts of the table that the connector does not read.
    pub(super) async fn gaps(&self) -> Result<Vec<Remark>, StoreError> {
        let coverage = self.coverage().await?;
        let mut gaps = Vec::new();
        if !coverage.unpublished.is_empty() {
            let text = format!(
                "publication {} does not carry the inserts of {}; add the table with CREATE PUBLICATION or ALTER PUBLICATION",
                self.source.publication,
                list(&coverage.unpublished)
            );
            gaps.push(Remark::blocking("publication.name", text));
        }

        if !coverage.excluded.is_empty() {
            let text = format!(
                "the connector's table and schema lists skip the rows of {}; make {TABLES} match these names, and insert \
                 any rows that it has skipped again",
                list(&coverage.excluded)
            );
            gaps.push(Remark::blocking(TABLES, text));
        }

        // `c` (create) is Debezium's code for an insert.
        if self.setting("skipped.operations").split(',').any(|operation| operation.trim() == "c") {
            gaps.push(Remark::blocking(
                "skipped.operations",
                "the connector skips inserts; remove c from skipped.operations",
            ));
        }
        Ok(gaps)
    }

    /// What else the connector publishes, which stopping it would cut off. `has_message_topic` says
    /// that it has written to its topic for logical decoding messages.
    pub(super) async fn extras(&self, has_message_topic: bool) -> Result<Vec<Remark>, StoreError> {
        let filters = ["schema", "table", "message.prefix"].map(|kind| self.filter(kind));
        let mut extras: Vec<_> = filters.into_iter().filter_map(Result::err).collect();

        // `included` and `excluded` together are the names under which the table is published.
        let Coverage { included, excluded, mut others, .. } = self.coverage().await?;
        others.retain(|name| !self.is_signal_or_heartbeat_table(name));

        if !others.is_empty() {
            let text = format!(
                "the connector's lists also match {}, which stopping it would cut off; restrict them to {}, and to any \
                 future partitions",
                list(&others),
                list(&[included, excluded].concat())
            );
            extras.push(Remark::blocking(TABLES, text));
        }

        if self.forwards_messages(has_message_topic).await {
            let text = "the connector also forwards pg_logical_emit_message events, which stopping it would cut off; move \
                        them to another connector, and set only message.prefix.exclude.list=.* on this one";
            extras.push(Remark::blocking(MESSAGES, text));
        }
        Ok(extras)
    }

    /// Whether the connector publishes logical decoding messages other than its own heartbeats.
    async fn forwards_messages(&self, has_topic: bool) -> bool {
        if !self.setting(MESSAGES).is_empty() {
            return true;
        }
        if self.setting("message.prefix.exclude.list") == ".*" {
            return false;
        }

        // Planning needs neither the REPLICATION attribute nor a free slot, so the sample is
        // optional.
        let filter = self.filter("message.prefix").unwrap_or_default();
        let sample = self.replication.message_prefixes(self.source, &filter);
        let is_event = |prefix: &String| {
            !self.setting("heartbeat.action.query").contains(&format!("'{prefix}'"))
        };
        has_topic || sample.await.is_ok_and(|prefixes| prefixes.iter().any(is_event))
    }

    /// Whether a table holds the connector's signals or heartbeats.
    fn is_signal_or_heartbeat_table(&self, name: &str) -> bool {
        // The heartbeat's table is the first word after INSERT INTO or UPDATE.
        let query = self.setting("heartbeat.action.query").replace('"', "").replace('(', " ");
        let is_keyword =
            |word: &&str| ["insert", "into", "update"].contains(&word.to_lowercase().as_str());
        let target = query.split_whitespace().find(|word| !is_keyword(word));
        name == self.setting("signal.data.collection")
            || target.is_some_and(|target| {
                name == target || name.strip_prefix("public.") == Some(target)
            })
    }

    /// Finds the tables that the connector reads.
    /// A filter that cannot be evaluated passes all; `plan` reports it.
    async fn coverage(&self) -> Result<Coverage, StoreError> {
        let [schemas, tables] =
            ["schema", "table"].map(|kind| self.filter(kind).unwrap_or_default());
        self.replication.coverage(self.table, &self.source.publication, &schemas, &tables).await
    }

    /// Translates the settings `KIND.include.list` and `KIND.exclude.list`.
    fn filter(&self, kind: &str) -> Result<Filter, Remark> {
        let expression = |name: &str, former: &str| {
            let mut key = format!("{kind}.{name}.list");
            // Debezium 2.0 introduced topic.prefix and removed the former names.
            if self.setting(&key).is_empty() && self.setting("topic.prefix").is_empty() {
                key = format!("{kind}.{former}");
            }

            match self.setting(&key) {
                "" => Ok(None),
                // Only the Connect worker can resolve a placeholder such as `${env:NAME}`.
                list if has_reference(&key, list) => Err(Remark::unresolved(&key)),
                list => any_of(list)
                    .map(Some)
                    .map_err(|problem| Remark::blocking(&key, problem.to_string())),
            }
        };

        Ok(Filter {
            include: expression("include", "whitelist")?,
            exclude: expression("exclude", "blacklist")?,
        })
    }

    fn setting(&self, key: &str) -> &str {
        self.config.get(key).unwrap_or_default().trim()
    }
}

/// One expression for a list of Java expressions.
/// A comma that is escaped or in brackets does not separate them.
fn any_of(list: &str) -> Result<String, PatternError> {
    let mut depth = 0;
    let mut escaped = false;
    let is_separator = |letter: char| {
        match (std::mem::take(&mut escaped), letter) {
            (false, '\\') => escaped = true,
            (false, '(' | '[' | '{') => depth += 1,
            (false, ')' | ']' | '}') => depth -= 1,
            (false, ',') => return depth == 0,
            _ => {}
        }
        false
    };
    let entries: Vec<_> = list.split(is_separator).map(str::trim).collect();
    Ok(format!("^(?:{})$", Pattern::translate(&entries.join("|"))?.text))
}

/// Names for a message, shortened to the first few.
fn list(names: &[String]) -> String {
    match names.split_at_checked(LISTED_NAMES) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ if names.is_empty() => "this table".to_owned(),
        _ => names.join(", "),
    }
}
