//! The migration files that are compiled into this release. `build.rs` lists them.
//!
//! Invariant: a versioned migration never changes once released. A release that edits a repeatable
//! migration also adds a versioned one, which is how earlier releases know to leave the newer
//! definitions alone.

use domain_core::hashing::Sha256Digest;
use sqlx::SqlSafeStr as _;
use sqlx::migrate::{Migration, MigrationType};

/// A migration that is applied once. Its version is its place in [`VERSIONED`], counted from 1.
pub(super) struct Versioned {
    /// The file name without its extension.
    pub(super) name: &'static str,
    pub(super) sql: &'static str,
}

/// The numbered files, in order.
pub(super) const VERSIONED: &[Versioned] = include!(concat!(env!("OUT_DIR"), "/versioned.rs"));

/// The `R__` files in name order: the current functions and privileges, applied together whenever
/// the database differs from them.
pub(super) const REPEATABLE: &str = include!(concat!(env!("OUT_DIR"), "/repeatable.rs"));

/// The markers of released migrations that [`Versioned::marker`] cannot derive.
/// A new migration needs no entry.
const RELEASED_MARKERS: &[(&str, Option<&str>)] = &[
    ("0001_outbox", Some("outbox_waiting")),
    ("0002_append", Some("is_token")),
    ("0003_publish", Some("publish_contract")),
    ("0004_relay", Some("outbox_part")),
    ("0005_operator", Some("outbox_release")),
    // Creates no object, and is safe to repeat until the next migration is applied.
    ("0006_roles", Some("inbox_hold")),
    ("0007_inbox", Some("inbox_hold")),
    ("0008_commands", Some("command_pending")),
    ("0009_bulk", Some("outbox_bulk")),
    ("0010_replication_and_resend", Some("outbox_placement")),
    ("0011_unverified_events", None),
    ("0012_inbox_retries", None),
    ("0013_topic_identity", Some("inbox_subscription")),
    ("0014_cutover", Some("cutover")),
    ("0015_wire_formats", None),
    ("0016_nats_operations", Some("interaction_entry")),
    ("0017_cdc", Some("outbox_cdc_connector")),
    ("0018_session_hosts", Some("command_host")),
    ("0019_layout1_import", Some("layout1_import")),
    ("0020_adoption", Some("outbox_adoption")),
    // A receipts-only schema has its tables, so `Versioned::statements` makes it safe to repeat.
    ("0021_client_support", None),
    ("0022_polled_tables", Some("outbox_polled_row")),
    ("0023_development", Some("outbox_development")),
    ("0024_history", None),
    ("0025_republish", None),
    ("0026_erasure", Some("outbox_erasure")),
    ("0027_live_load", None),
    // Its view has gained columns since, so it is no longer safe to repeat.
    ("0062_record_state", Some("inbox_stored_record")),
];

/// A query that hashes the installed functions and privileges, to detect later changes to them.
pub(super) const CATALOG_DIGEST: &str = include_str!("catalog_digest.sql");

pub(super) const LATEST_VERSION: i64 = VERSIONED.len() as i64;

pub(super) fn repeatable_digest() -> String {
    Sha256Digest::of(REPEATABLE.as_bytes()).to_hex()
}

/// Whether a function inserts into the table without naming the columns, and so needs their order.
/// A whole row, as in `VALUES (row.*)`, has any order.
pub(crate) fn inserts_by_position(table: &str) -> bool {
    REPEATABLE.split("INSERT INTO ").skip(1).any(|statement| {
        let mut words = statement.trim_start_matches("countersign.").split_whitespace();
        let is_target = words.next() == Some(table);
        // An alias takes two words: `AS NAME`.
        let alias_words = if words.clone().next() == Some("AS") { 2 } else { 0 };
        let mut rest = words.skip(alias_words);

        // The next word opens a column list, or is a keyword such as VALUES with the row after it.
        is_target
            && rest.next().is_some_and(|word| !word.starts_with('('))
            && rest.next().is_some_and(|word| !word.contains(".*"))
    })
}

impl Versioned {
    pub(super) fn description(&self) -> &'static str {
        &self.name["0000_".len()..]
    }

    /// A relation or function that shows the migration was applied when its history row is missing,
    /// as after a schema-only restore: the first table that it creates without `IF NOT EXISTS`. A
    /// migration without a marker must be safe to repeat.
    pub(super) fn marker(&self) -> Option<&'static str> {
        match RELEASED_MARKERS.iter().find(|(name, _)| *name == self.name) {
            Some((_, marker)) => *marker,
            None => created_tables(self.sql).next(),
        }
    }

    /// The SQL to run, which tolerates the objects of a *receipts-only* schema: the few tables and
    /// functions that a service without an outbox installs to deduplicate events.
    /// `packaged/template.sql` makes the same edits.
    pub(super) fn statements(&self) -> String {
        let edits: &[(&str, &str)] = match self.name {
            // The schema exists by now, and this statement would demand CREATE on the database
            // regardless.
            "0001_outbox" => &[("CREATE SCHEMA IF NOT EXISTS countersign;", "")],
            "0002_append" => &[("CREATE FUNCTION refuse", "CREATE OR REPLACE FUNCTION refuse")],
            "0021_client_support" => &[
                ("ADD COLUMN", "ADD COLUMN IF NOT EXISTS"),
                ("CREATE TABLE", "CREATE TABLE IF NOT EXISTS"),
                ("CREATE INDEX", "CREATE INDEX IF NOT EXISTS"),
            ],
            _ => &[],
        };
        edits.iter().fold(self.sql.to_owned(), |sql, (old, new)| sql.replace(old, new))
    }

    /// The checksum that sqlx's migrator stores, in hexadecimal.
    pub(super) fn checksum(&self) -> String {
        let sql = self.sql.into_sql_str();
        let migration = Migration::new(0, "".into(), MigrationType::Simple, sql, false);
        migration.checksum.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// The tables that top-level statements create unconditionally.
fn created_tables(sql: &str) -> impl Iterator<Item = &str> {
    sql.lines()
        .filter_map(|line| line.strip_prefix("CREATE TABLE "))
        .filter(|rest| !rest.starts_with("IF NOT EXISTS "))
        .filter_map(|rest| rest.trim_start_matches("countersign.").split([' ', '(']).next())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names of the functions whose definitions start with `prefix`.
    fn functions<'a>(sql: &'a str, prefix: &str) -> Vec<&'a str> {
        let name = |line: &'a str| Some(line.strip_prefix(prefix)?.split_once('(')?.0);
        sql.lines().filter_map(name).collect()
    }

    #[test]
    fn includes_every_file_in_name_order() {
        let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations")).unwrap();
        let mut files: Vec<_> = folder.map(|file| file.unwrap().path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "sql"));
        files.sort();
        let on_disk: String =
            files.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
        let versioned: String = VERSIONED.iter().map(|migration| migration.sql).collect();
        assert!(on_disk == versioned + REPEATABLE);
    }

    #[test]
    fn marker_of_a_new_migration_is_its_first_unconditional_table() {
        let name = "9999_new";
        let marker = |sql| Versioned { name, sql }.marker();
        let tables = "CREATE TABLE IF NOT EXISTS a ();\nCREATE TABLE countersign.b(id int);\nCREATE TABLE c ();";
        assert_eq!(marker(tables), Some("b"));
        assert_eq!(marker("-- CREATE TABLE a\nDROP VIEW b;\nCREATE VIEW b AS SELECT;"), None);
    }

    /// Such a marker would exist before its migration ran, so the migration would be skipped.
    #[test]
    fn no_marker_is_a_table_of_an_earlier_migration() {
        let mut earlier = Vec::new();
        for migration in VERSIONED {
            let exists = migration.marker().is_some_and(|name| earlier.contains(&name));
            assert!(!exists, "{}", migration.name);
            earlier.extend(created_tables(migration.sql));
        }
    }

    #[test]
    fn finds_the_tables_whose_column_order_matters() {
        // Functions insert into the first two by position.
        let tables = ["outbox_waiting", "inbox_receipt_horizon", "outbox_event", "outbox_window"];
        assert_eq!(tables.map(inserts_by_position), [true, true, false, false]);
    }

    #[test]
    fn every_function_has_one_current_definition() {
        let current = functions(REPEATABLE, "CREATE OR REPLACE FUNCTION ");
        let versioned: String = VERSIONED.iter().map(|migration| migration.sql).collect();
        for name in functions(&versioned, "CREATE FUNCTION ").iter().chain(&current) {
            let dropped = ["DROP FUNCTION", "DROP FUNCTION IF EXISTS"]
                .iter()
                .any(|drop| versioned.contains(&format!("{drop} {name};")));
            let definitions = current.iter().filter(|other| *other == name).count();
            // These are overloaded for text and jsonb payloads.
            let is_overloaded = ["append", "schedule", "schedule_by_key"].contains(name);
            // A drop removes one definition, which leaves the other overload.
            let expected = match (dropped, is_overloaded) {
                (true, false) => 0,
                (false, false) | (true, true) => 1,
                (false, true) => 2,
            };
            assert_eq!(definitions, expected, "{name}");
        }
    }
}
