//! Finds row-level security that can hide the outbox's rows, and refuses work that would take a
//! hidden row for an absent one.
//!
//! Invariant: the answer comes from the catalog. The setting `row_security = off` would also reject
//! a policy that shows every row.

use super::change::{TableChange, summarize};
use super::object::is_ours;
use crate::PostgresStore;
use crate::columns::from_row;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::store::StoreError;

/// Returns a row if [`RESTRICTED`] can. It is far cheaper.
const ANY_ENABLED: &str = "SELECT FROM pg_class \
     WHERE relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = 'countersign') AND relrowsecurity LIMIT 1";
pub(crate) const RESTRICTED: &str = include_str!("row_security.sql");

/// How many of a table's users a message names.
const NAMED: usize = 5;

/// A row of [`RESTRICTED`]: a table in the schema, and the users from whom it can hide rows.
pub(crate) struct Restriction {
    table: String,
    users: Vec<String>,
    pub(crate) affects_owner: bool,
    affects_session: bool,
}

from_row!(Restriction: table, users, affects_owner, affects_session);

impl Restriction {
    /// Whether the table is Countersign's, and not one that a user has added to the schema.
    pub(crate) fn is_ours(&self) -> bool {
        is_ours(&self.table)
    }

    /// Whether it applies to this store, whose queries call functions that run as the owner.
    fn affects_store(&self) -> bool {
        self.affects_owner || self.affects_session
    }

    fn hides_outbox(&self) -> bool {
        self.affects_store() && self.table.starts_with("outbox_")
    }

    fn change(&self) -> TableChange {
        let table = format!("countersign.{}", self.table);
        let mut users = self.users[..self.users.len().min(NAMED)].join(", ");
        if self.users.len() > NAMED {
            users += " and others";
        }

        TableChange {
            object: format!("table {table}"),
            problem: format!("has row-level security that can hide or reject rows for {users}"),
            statement: Some(format!("ALTER TABLE {table} DISABLE ROW LEVEL SECURITY")),
            hides_rows: self.affects_store(),
            hides_outbox: self.hides_outbox(),
        }
    }
}

/// The error that names the restrictions, if there are any.
pub(crate) fn refusal(restrictions: impl Iterator<Item = Restriction>) -> Option<Fault> {
    let changes = Vec::from_iter(restrictions.map(|restriction| restriction.change()));
    (!changes.is_empty()).then(|| Fault::Unready(summarize(&changes)))
}

impl Tx {
    /// Fails if this transaction may miss rows of the outbox.
    pub(crate) async fn require_visible_outbox(&mut self) -> Result<()> {
        let hiding = self.restrictions().await?.into_iter().filter(Restriction::hides_outbox);
        refusal(hiding).map_or(Ok(()), Err)
    }

    async fn restrictions(&mut self) -> Result<Vec<Restriction>> {
        if !self.exists(sqlx::query(ANY_ENABLED)).await? {
            return Ok(Vec::new());
        }

        let rows: Vec<Restriction> = self.all(sqlx::query(RESTRICTED)).await?;
        Ok(rows.into_iter().filter(Restriction::is_ours).collect())
    }
}

impl PostgresStore {
    pub(super) async fn row_security_changes(&self) -> Result<Vec<TableChange>, StoreError> {
        let mut restrictions = self.run(read).await?;

        // A summary has only the first few, which should be those that stop delivery.
        restrictions.sort_by_key(|restriction| !restriction.hides_outbox());
        Ok(restrictions.iter().map(Restriction::change).collect())
    }

    /// The true cause of an error that blames the schema or a privilege, if it is row-level security.
    pub(crate) async fn row_security_fault(&self) -> Option<Fault> {
        let (tx, _) = self.begin(self.deadline, "").await.ok()?;
        refusal(read(tx).await.ok()?.into_iter().filter(Restriction::affects_store))
    }
}

async fn read(mut tx: Tx) -> Result<Vec<Restriction>> {
    let restrictions = tx.restrictions().await?;
    tx.rollback().await?;
    Ok(restrictions)
}
