//! Checks changes to a mapping, which turns the rows of an application's own (adopted) outbox table
//! into records.
//!
//! Invariant: a row's key keeps its bytes, so its events keep their partition and order.

use super::{Field, Kind, Mapping};
use std::collections::BTreeSet;

impl Mapping {
    /// Renames a column wherever it is mapped, and returns whether it was.
    /// The records stay the same.
    pub fn rename_column(&mut self, old: &str, new: &str) -> bool {
        let fields = self.fields_mut().filter(|field| field.column == old);
        let mut found = false;
        for field in fields {
            new.clone_into(&mut field.column);
            found = true;
        }
        found
    }

    /// Checks that `next` may replace this mapping on a table that has these columns now.
    ///
    /// # Errors
    /// Why it may not.
    pub fn check_change(&self, next: &Self, columns: &[String]) -> Result<(), String> {
        // Everything but the column's name that determines the key's bytes. Without the JSON
        // converter, a number has the same bytes as its text.
        let format = |key: &Field| Field {
            column: String::new(),
            kind: if key.kind == Kind::Number && !key.json { Kind::Text } else { key.kind },
            ..key.clone()
        };
        // If the old column is gone, a new name is a rename and not another key.
        let uses_other_column =
            self.key.column != next.key.column && columns.contains(&self.key.column);
        if uses_other_column || format(&self.key) != format(&next.key) {
            return Err(
                "the record key cannot change, because that would reorder its events".to_owned()
            );
        }

        match self.renames(next, columns).into_iter().find(|(_, new)| !columns.contains(new)) {
            Some((old, new)) => {
                Err(format!("the plan replaces column {old} with {new}, which does not exist"))
            }
            None => Ok(()),
        }
    }

    /// The mapped columns that the table has lost, each with the column that takes its place in
    /// `next`.
    pub fn renames(&self, next: &Self, columns: &[String]) -> BTreeSet<(String, String)> {
        let mut pairs = vec![
            (&self.id, &next.id),
            (&self.key, &next.key),
            (&self.payload, &next.payload),
            (&self.route.field, &next.route.field),
        ];
        pairs.extend(self.timestamp.iter().zip(&next.timestamp));
        if self.envelope.len() == next.envelope.len() {
            pairs.extend(self.envelope.iter().zip(&next.envelope));
        }

        for old in &self.headers {
            let new = next.headers.iter().find(|new| new.name == old.name);
            pairs.extend(new.map(|new| (&old.field, &new.field)));
        }

        pairs.retain(|(old, new)| old.column != new.column && !columns.contains(&old.column));
        pairs.into_iter().map(|(old, new)| (old.column.clone(), new.column.clone())).collect()
    }

    pub(super) fn fields_mut(&mut self) -> impl Iterator<Item = &mut Field> {
        [&mut self.id, &mut self.key, &mut self.payload, &mut self.route.field]
            .into_iter()
            .chain(self.headers.iter_mut().map(|header| &mut header.field))
            .chain(&mut self.timestamp)
            .chain(&mut self.envelope)
    }
}
