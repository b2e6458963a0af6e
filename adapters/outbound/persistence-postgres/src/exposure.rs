//! Finds users that can enter several outboxes of one server. Roles are server-wide, so a member has
//! their privileges in every database that it may connect to, and PostgreSQL lets `PUBLIC` connect.

use crate::PostgresStore;
use crate::columns::from_row;
use application_core::store::StoreError;
use std::collections::BTreeSet;
use std::fmt;

/// The most databases, and the most users of each, that a message names.
const SHOWN: usize = 20;

/// The databases that must be closed. It displays as the problem, and the statements that fix it.
pub struct Exposure(Vec<OpenDatabase>);

/// A row of `exposure.sql`. Its names are SQL identifiers.
struct OpenDatabase {
    name: String,
    /// Whether it is the database that this store is connected to.
    is_here: bool,
    /// The members of our roles that can also enter another outbox.
    crossing: Vec<String>,
    /// The users that rely on `PUBLIC` and evidently belong to it. The fix grants them access.
    keeping: Vec<String>,
    /// The other users that rely on `PUBLIC`, and would lose access.
    losing: Vec<String>,
}
from_row!(OpenDatabase: name, is_here, crossing, keeping, losing);

impl PostgresStore {
    /// Whether a member of our roles can enter this outbox and another, and one of them only
    /// through `PUBLIC`. Works on any version of the schema.
    pub async fn exposure(&self) -> Result<Option<Exposure>, StoreError> {
        let open = self.look_up(include_str!("sql/exposure.sql")).await?.all()?;
        Ok((!open.is_empty()).then_some(Exposure(open)))
    }
}

impl Exposure {
    /// Makes the statements keep this user's access to the store's own database.
    pub fn keep_access(&mut self, user: &str) {
        for database in self.0.iter_mut().filter(|database| database.is_here) {
            database.keeping.extend(database.losing.extract_if(.., |other| other == user));
        }
    }
}

impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let crossing = BTreeSet::from_iter(self.0.iter().flat_map(|open| open.crossing.clone()));
        write!(
            f,
            "roles are server-wide and PUBLIC may connect, so these users can read or write \
             another outbox on this server: {}. Add every user that needs a database to its GRANT, \
             and have its owner run:",
            list(&Vec::from_iter(crossing))
        )?;

        for OpenDatabase { name, keeping, losing, .. } in self.0.iter().take(SHOWN) {
            if !losing.is_empty() {
                write!(f, "\n    -- Users that would lose access to {name}: {}", list(losing))?;
            }
            if !keeping.is_empty() {
                write!(f, "\n    GRANT CONNECT ON DATABASE {name} TO {};", keeping.join(", "))?;
            }
            write!(f, "\n    REVOKE CONNECT ON DATABASE {name} FROM PUBLIC;")?;
        }

        if self.0.len() > SHOWN {
            write!(f, "\n    -- Further databases that are open: {}", self.0.len() - SHOWN)?;
        }
        Ok(())
    }
}

fn list(users: &[String]) -> String {
    match users.split_at_checked(SHOWN) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => users.join(", "),
    }
}
