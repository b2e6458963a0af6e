//! Finds changes to the schema's tables that break a guarantee, each with the statement that undoes
//! it. `expected.tsv` is the output of `objects.sql` on a new database; `xtask/schema.sh` writes it
//! and checks it against the migrations.
//!
//! Invariant: the checks change nothing, need no privilege on the tables, and ignore a user's own
//! tables in the schema. Only row-level security is checked on another release's schema, because it
//! can hide the schema's version.

mod change;
mod compare;
mod object;
pub(crate) mod row_security;

pub use change::TableChange;

use crate::PostgresStore;
use crate::columns::from_row;
use crate::migrate::current_version_condition;
use application_core::health::{About, Finding, Role};
use application_core::store::StoreError;
use change::summarize;
use domain_core::severity::code;
use object::{Object, expected_parts, is_ours};

/// The statements that precede each query of the catalog.
const SETTINGS: &str = include_str!("settings.sql");

/// The newest PostgreSQL that is known to print definitions as `expected.tsv` has them.
const NEWEST_COMPARED_VERSION: i32 = 18;

/// A danger to a table, view or sequence that its definition does not show.
struct Hazard<'r> {
    relation: &'r str,
    /// The relation or its part, as a message names it.
    object: String,
    problem: &'r str,
    /// The SQL that removes the problem.
    statement: String,
}
from_row!(Hazard<'r>: relation, object, problem, statement);

impl PostgresStore {
    /// The harmful changes to the schema's tables, in the order in which to undo them.
    #[doc(hidden)]
    pub async fn table_changes(&self) -> Result<Vec<TableChange>, StoreError> {
        let mut changes = self.row_security_changes().await?;

        // A concurrent migration or REINDEX can show as a difference once, so it must be seen twice.
        if !self.differences().await?.is_empty() {
            changes.extend(self.differences().await?);
        }
        Ok(changes)
    }

    /// The finding for [`Self::table_changes`], if there are any.
    #[doc(hidden)]
    pub async fn tables_finding(&self) -> Result<Option<Finding>, StoreError> {
        let changes = self.table_changes().await?;
        let hides_outbox = changes.iter().any(|change| change.hides_outbox);

        Ok((!changes.is_empty()).then(|| Finding {
            code: code::SCHEMA_CHANGED,
            about: About::Whole("database"),
            stops: if hides_outbox { &[Role::Relay] } else { &[] },
            text: summarize(&changes),
        }))
    }

    async fn differences(&self) -> Result<Vec<TableChange>, StoreError> {
        let Some(server_version) = self.server_version_if_current().await? else {
            return Ok(Vec::new());
        };

        let lines = self.look_up(&format!("{SETTINGS}{}", include_str!("objects.sql"))).await?;
        let mut actual = Vec::new();
        for line in lines.scalars::<&str>()? {
            match line.strip_prefix("locked\t") {
                // Another session has locked this relation, so its definition was not read. It
                // counts as unchanged until it can be.
                Some(relation) => actual.extend(expected_parts(relation)),
                None => actual.extend(Object::parse(line)),
            }
        }
        let mut changes = compare::compare(&actual, server_version <= NEWEST_COMPARED_VERSION);

        let hazards = self.look_up(&format!("{SETTINGS}{}", include_str!("hazards.sql"))).await?;
        for Hazard { relation, object, problem, statement } in hazards.all()? {
            if is_ours(relation) {
                changes.push(TableChange::new(object, problem, Some(statement)));
            }
        }
        Ok(changes)
    }

    /// PostgreSQL's major version, if the schema has exactly this release's version.
    async fn server_version_if_current(&self) -> Result<Option<i32>, StoreError> {
        let query = format!(
            "SELECT current_setting('server_version_num')::integer / 10000 WHERE {}",
            current_version_condition()
        );

        match self.look_up(&query).await {
            Ok(rows) => Ok(rows.optional_scalar()?),
            // The schema is missing, or this user may not read its version.
            Err(StoreError::Refused { unready: true, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
