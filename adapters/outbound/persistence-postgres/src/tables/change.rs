//! A harmful change to the schema's tables, and its text.

use std::fmt;

/// How many changes a finding spells out.
const LISTED: usize = 3;

/// A harmful change to a table, a view, a sequence or one of their parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableChange {
    /// The object with its kind, such as `table countersign.outbox_event`.
    pub object: String,
    /// What is wrong, as the rest of a sentence that begins with the object.
    pub problem: String,
    /// The SQL that undoes it, if there is any.
    pub statement: Option<String>,
    /// Whether this store's queries may now miss rows.
    pub hides_rows: bool,
    /// Whether those are rows that the relay needs.
    pub(super) hides_outbox: bool,
}

impl TableChange {
    pub(super) fn new(
        object: String,
        problem: impl Into<String>,
        statement: Option<String>,
    ) -> Self {
        Self { object, problem: problem.into(), statement, hides_rows: false, hides_outbox: false }
    }
}

impl fmt::Display for TableChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}; ", self.object, self.problem)?;
        match &self.statement {
            Some(statement) => write!(f, "run `{statement}`"),
            None => f.write_str("restore the database from a backup"),
        }
    }
}

impl std::error::Error for TableChange {}

/// The first few changes, as one text.
pub(super) fn summarize(changes: &[TableChange]) -> String {
    let mut parts = Vec::from_iter(changes.iter().take(LISTED).map(ToString::to_string));
    if changes.len() > LISTED {
        parts.push(format!("`countersign preflight` lists all {} changes", changes.len()));
    }
    parts.join(". ")
}
