//! Compares a database's objects with those that the migrations create, one table at a time, and
//! gives each difference the SQL that undoes it. A table's *parts* are its columns, constraints,
//! indexes and triggers. In a pair, `own` is the expected value and `found` the database's.
//!
//! Invariant: an addition is reported only if it can reject one of Countersign's rows.

use super::change::TableChange;
use super::object::{Column, Definition, EXPECTED, Object};
use crate::migrate::inserts_by_position;
use std::collections::BTreeMap;

const REDEFINED: &str = "has another definition";

/// The changes, in the order in which to undo them. Without `compares_text`, an expression or a
/// definition that is printed differently counts as the same.
pub(super) fn compare(actual: &[Object<'_>], compares_text: bool) -> Vec<TableChange> {
    let mut tables = BTreeMap::new();
    for object in EXPECTED.iter() {
        let new = || Table { expected: Vec::new(), actual: Vec::new(), compares_text };
        tables.entry(object.table).or_insert_with(new).expected.push(object);
    }
    for object in actual {
        tables.entry(object.table).and_modify(|table| table.actual.push(object));
    }

    let mut changes = Vec::from_iter(tables.values().flat_map(Table::additions));
    changes.extend(EXPECTED.iter().filter_map(|object| tables[object.table].change_of(object)));
    changes.extend(tables.values().filter_map(Table::reordering));
    changes
}

/// A table and its parts. The views and sequences together count as one table.
struct Table<'a> {
    expected: Vec<&'a Object<'a>>,
    actual: Vec<&'a Object<'a>>,
    compares_text: bool,
}

fn same_named<'a>(objects: &[&'a Object<'a>], like: &Object<'_>) -> Option<&'a Object<'a>> {
    objects.iter().copied().find(|other| (other.kind, other.name) == (like.kind, like.name))
}

fn column_names<'a>(objects: &[&'a Object<'a>]) -> Vec<&'a str> {
    objects.iter().filter(|object| object.is_column()).map(|column| column.name).collect()
}

fn change(object: &Object<'_>, problem: &str, statement: String) -> Option<TableChange> {
    Some(TableChange::new(object.label(), problem, Some(statement)))
}

impl<'a> Table<'a> {
    /// The change to one expected object, if it is missing or differs.
    fn change_of(&self, expected: &Object<'_>) -> Option<TableChange> {
        // A missing table stands for its parts, and an index works under any name.
        let is_orphan = self.actual.is_empty() && !expected.is_relation();
        if is_orphan || expected.kind == "index" && self.has_copy_of(expected) {
            return None;
        }

        match same_named(&self.actual, expected) {
            Some(actual) => self.difference(expected, actual),
            None => self.absence(expected),
        }
    }

    fn has_copy_of(&self, object: &Object<'_>) -> bool {
        self.actual.iter().any(|other| other.definition == object.definition)
    }

    /// The change for an object that the database does not have under its name.
    fn absence(&self, expected: &Object<'_>) -> Option<TableChange> {
        let Object { kind, name, .. } = expected;
        if let Some(renamed) = self.renamed(expected) {
            let rename = format!("RENAME {} {} TO {name}", kind.to_uppercase(), renamed.name);
            return change(expected, "was renamed", expected.alter_table(rename));
        }

        match expected.definition {
            // An identity column's sequence has no `start`. The column is checked instead.
            Definition::Sequence { start: "", .. } => None,
            Definition::Table { partition_key, .. } => {
                let statements = Vec::from_iter(self.expected.iter().map(|part| part.create()));
                let problem = "is missing. If it was renamed or moved, undo that. Otherwise its rows are lost \
                               without a backup";
                let statement = partition_key.is_empty().then(|| statements.join("; "));
                Some(TableChange::new(expected.label(), problem, statement))
            }
            Definition::Column(_) => {
                // A new column comes last, which breaks a function that inserts by position.
                let is_last = column_names(&self.expected).last() == Some(name);
                let can_add = is_last || !inserts_by_position(expected.table);
                let problem = "is missing, with its values";
                Some(TableChange::new(
                    expected.label(),
                    problem,
                    can_add.then(|| expected.create()),
                ))
            }
            _ => change(expected, "is missing", expected.create()),
        }
    }

    /// The unknown column or constraint that has taken the place of a missing one.
    fn renamed(&self, expected: &Object<'_>) -> Option<&'a Object<'a>> {
        let place = column_names(&self.expected).iter().position(|name| *name == expected.name);
        let in_place = place.and_then(|place| column_names(&self.actual).get(place).copied());

        self.actual.iter().copied().find(|other| {
            let is_candidate = match (expected.definition, other.definition) {
                (Definition::Column(own), Definition::Column(found)) => {
                    own == found && in_place == Some(other.name)
                }
                (Definition::Constraint { .. }, found) => found == expected.definition,
                _ => false,
            };
            is_candidate && same_named(&self.expected, other).is_none()
        })
    }

    /// The first difference between two objects of the same kind and name.
    fn difference(&self, expected: &Object<'_>, actual: &Object<'_>) -> Option<TableChange> {
        let name = expected.name;
        let differs = |own: &str, found: &str| self.compares_text && own != found;
        let replace = || format!("{}; {}", actual.remove(), expected.create());

        match (expected.definition, actual.definition) {
            (Definition::Column(own), Definition::Column(found)) => {
                let actions = self.column_actions(name, own, found).join(", ");
                change(expected, REDEFINED, expected.alter_table(&actions))
                    .filter(|_| !actions.is_empty())
            }
            (Definition::Table { .. }, Definition::Table { .. }) => partitioning(expected, actual),
            (Definition::Sequence { options, .. }, Definition::Sequence { options: found, .. })
                if options != found =>
            {
                let statement = format!("ALTER SEQUENCE countersign.{name} {options}");
                change(expected, "has other options", statement)
            }
            (Definition::View { is_invoker, .. }, Definition::View { is_invoker: found, .. })
                if is_invoker != found =>
            {
                let statement =
                    format!("ALTER VIEW countersign.{name} SET (security_invoker = {is_invoker})");
                change(expected, "runs with another user's privileges", statement)
            }
            (_, Definition::Trigger { is_enabled: false, .. }) => {
                let enable = expected.alter_table(format_args!("ENABLE TRIGGER {name}"));
                change(expected, "is disabled", enable)
            }
            (_, Definition::Index { is_valid: false, .. }) => {
                change(expected, "is invalid", replace())
            }
            (Definition::Index { is_unique, .. }, Definition::Index { is_unique: found, .. })
                if is_unique != found =>
            {
                change(expected, REDEFINED, replace())
            }
            // A renamed column is reported by itself, and PostgreSQL renames it here too.
            _ if self.has_renamed_column() => None,
            (Definition::Index { text, .. }, Definition::Index { text: found, .. })
            | (Definition::Constraint { text, .. }, Definition::Constraint { text: found, .. })
            | (Definition::Trigger { text, .. }, Definition::Trigger { text: found, .. })
                if differs(text, found) =>
            {
                change(expected, REDEFINED, replace())
            }
            _ => None,
        }
    }

    fn has_renamed_column(&self) -> bool {
        let mut missing = (self.expected.iter())
            .filter(|part| part.is_column() && same_named(&self.actual, part).is_none());
        missing.any(|column| self.renamed(column).is_some())
    }

    /// The actions of `ALTER TABLE` that turn `found` into `own`.
    fn column_actions(&self, name: &str, own: Column<'_>, found: Column<'_>) -> Vec<String> {
        let mut actions = Vec::new();
        if own.data_type != found.data_type {
            let plain_type = own.data_type.split(" COLLATE ").next().unwrap_or_default();
            actions.push(format!("TYPE {} USING {name}::{plain_type}", own.data_type));
        }

        if own.is_required != found.is_required {
            actions.push(format!("{} NOT NULL", if own.is_required { "SET" } else { "DROP" }));
        }

        // A column's `source` is its DEFAULT or GENERATED clause, or empty.
        let is_default = |source: &str| source.starts_with("DEFAULT ");
        let is_identity = |source: &str| source.ends_with(" AS IDENTITY");
        match (own.source, found.source) {
            (own, found) if own == found => {}
            (own, found) if is_default(own) && is_default(found) && !self.compares_text => {}
            (own, found) if is_identity(own) && is_identity(found) => {
                actions.push(format!("SET {}", own.trim_end_matches(" AS IDENTITY")));
            }
            (own, found) => {
                if is_identity(found) {
                    actions.push("DROP IDENTITY".to_owned());
                } else if !found.is_empty() && !is_default(own) {
                    actions.push("DROP DEFAULT".to_owned());
                }
                if !own.is_empty() {
                    actions.push(format!("{} {own}", if is_default(own) { "SET" } else { "ADD" }));
                }
            }
        }
        actions.iter().map(|action| format!("ALTER COLUMN {name} {action}")).collect()
    }

    /// The user's own columns, constraints and indexes that can reject a row.
    fn additions(&self) -> impl Iterator<Item = TableChange> {
        // A detached partition lists its columns, which a partition does not.
        let has_columns = !column_names(&self.expected).is_empty();
        let is_renamed = |added: &Object<'_>| {
            let mut missing =
                self.expected.iter().filter(|own| same_named(&self.actual, own).is_none());
            missing.any(|own| self.renamed(own) == Some(added))
        };

        let added = self.actual.iter().filter(|part| same_named(&self.expected, part).is_none());
        added.filter_map(move |added| match added.definition {
            Definition::Column(Column { is_required: true, source: "", .. })
                if has_columns && !is_renamed(added) =>
            {
                let action = format!("ALTER COLUMN {} DROP NOT NULL", added.name);
                let problem = "is required and has no default, so inserts fail";
                change(added, problem, added.alter_table(action))
            }
            Definition::Constraint { columns, .. }
            | Definition::Index { is_unique: true, columns, .. }
                if self.can_reject(added, columns) =>
            {
                change(added, "is not Countersign's, and can reject its rows", added.remove())
            }
            _ => None,
        })
    }

    /// Whether a user's constraint or unique index on `columns` can reject one of our rows. One
    /// that involves a user's own column, or that ours imply, is tolerated.
    fn can_reject(&self, added: &Object<'_>, columns: &str) -> bool {
        let columns = Vec::from_iter(columns.split_terminator(','));
        let own_columns = column_names(&self.expected);
        let is_about_added_column =
            !own_columns.is_empty() && columns.iter().any(|column| !own_columns.contains(column));

        // The keys of a partitioned table are on its partitions.
        let partition = EXPECTED.iter().find(|own| own.parent() == Some(added.table));
        let table = partition.map_or(added.table, |partition| partition.name);

        // It may repeat one of ours, as during REINDEX CONCURRENTLY, or extend one of our keys.
        let mut parts = EXPECTED.iter().filter(|own| own.table == table);
        let is_implied = parts.any(|own| match (own.definition, added.definition) {
            (
                Definition::Index { is_unique: true, text, .. },
                Definition::Index { text: found, .. },
            ) if text == found => true,
            // A partial index guarantees nothing about the other rows.
            (Definition::Index { text, .. }, _) if text.contains(" WHERE ") => false,
            _ => match (own.unique_columns(), added.unique_columns()) {
                (Some(key), Some(_)) => key.split(',').all(|column| columns.contains(&column)),
                _ => own.definition == added.definition,
            },
        });
        !is_about_added_column && !is_implied
    }

    /// The change for columns that were dropped and added again, where their order matters.
    fn reordering(&self) -> Option<TableChange> {
        let table = self.expected.first()?;
        let (own, found) = (column_names(&self.expected), column_names(&self.actual));
        let is_reordered = own.iter().all(|name| found.contains(name)) && !found.starts_with(&own);

        (is_reordered && inserts_by_position(table.name)).then(|| {
            let problem = format!("must begin with the columns {}, in this order", own.join(", "));
            TableChange::new(table.label(), problem, None)
        })
    }
}

/// The change for a table with another partition key, parent or bound. Only a detached or attached
/// table has a statement that undoes it.
fn partitioning(expected: &Object<'_>, actual: &Object<'_>) -> Option<TableChange> {
    let name = expected.name;
    let statement = match (expected.definition, actual.definition) {
        (own, found) if own == found => return None,
        (Definition::Table { parent, bound, .. }, Definition::Table { parent: "", .. })
            if !parent.is_empty() =>
        {
            Some(format!("ALTER TABLE {parent} ATTACH PARTITION countersign.{name} {bound}"))
        }
        (Definition::Table { parent: "", .. }, Definition::Table { parent, .. })
            if !parent.is_empty() =>
        {
            Some(format!("ALTER TABLE {parent} DETACH PARTITION countersign.{name}"))
        }
        _ => None,
    };
    Some(TableChange::new(expected.label(), "is partitioned differently", statement))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes of a database whose objects are the expected ones after a replacement.
    fn changes(from: &str, to: &str, compares_text: bool) -> Vec<String> {
        let lines = include_str!("expected.tsv").replace(from, to);
        let actual = Vec::from_iter(lines.lines().filter_map(Object::parse));
        compare(&actual, compares_text).into_iter().map(|change| change.object).collect()
    }

    #[test]
    fn a_newer_server_may_print_definitions_differently_but_not_lack_objects() {
        // Another spelling of a cast is a change only if texts are compared.
        assert_ne!(changes("::text", "::pg_catalog.text", true), [""; 0]);
        assert_eq!(changes("::text", "::pg_catalog.text", false), [""; 0]);

        // Without its first fields, the trigger's line no longer parses, as if it were dropped.
        let dropped = changes("trigger\toutbox_audit\tseal\t", "", false);
        assert_eq!(dropped, ["trigger seal on countersign.outbox_audit"]);
    }
}
