//! Adds the `GRANT` statement that the database user needs to a "permission denied" error.
//!
//! Invariant: the server names the user, because a pooler or the setting `role` can make it differ
//! from the URL's.

use crate::PostgresStore;
use crate::columns::Rows;
use crate::errors::{ANY_ROLE, Fault, PrivilegeAdvice};
use application_core::store::{RECEIPTS_ONLY, StoreError};

impl PostgresStore {
    /// Names the role that this store's work needs, for the advice in a "permission denied" error.
    #[doc(hidden)]
    #[must_use]
    pub fn with_required_role(mut self, role: &'static str) -> Self {
        self.privilege_advice = PrivilegeAdvice::Role(role);
        self
    }

    /// The user's name as a SQL identifier, or `None` if the database is unavailable.
    #[doc(hidden)]
    pub async fn quoted_user(&self) -> Option<String> {
        self.read_text("SELECT quote_ident(current_user)").await
    }

    /// Converts a fault to a [`StoreError`] that names its true cause and the remedy. It queries
    /// the database to find those.
    pub(crate) async fn explain(&self, fault: Fault) -> StoreError {
        // `Unready` blames a missing table or function. The schema may have been installed only to
        // deduplicate consumed events, without an outbox.
        if matches!(fault, Fault::Unready(_)) && self.is_receipts_only().await {
            return Fault::Unready(RECEIPTS_ONLY.to_owned()).into();
        }

        if matches!(fault, Fault::Unready(_) | Fault::Denied(_))
            && let Some(cause) = self.row_security_fault().await
        {
            return cause.into();
        }

        let role = match (self.privilege_advice, &fault) {
            (PrivilegeAdvice::Role(role), Fault::Denied(_)) => role,
            (PrivilegeAdvice::Role(_), _) => return fault.into(),
            (PrivilegeAdvice::Text(advice), _) => return fault.into_error(advice),
        };

        // If the user has the role, or the server lacks it, the cause is another one.
        let grant = format!(
            "SELECT format('GRANT {role} TO %I%s', rolname, CASE WHEN NOT rolinherit THEN ' WITH INHERIT TRUE' END) \
               FROM pg_roles WHERE rolname = current_user AND NOT pg_has_role(to_regrole('{role}'), 'USAGE')"
        );

        match self.read_text(&grant).await {
            Some(grant) => fault.into_error(&format!(
                "the database user lacks a role: have an administrator run `{grant}`, \
                 or connect as a user that has it"
            )),
            None => fault.into_error(ANY_ROLE),
        }
    }

    /// Like [`Self::explain`], for a migration.
    pub(crate) async fn explain_to_owner(&self, fault: Fault) -> StoreError {
        if !matches!(fault, Fault::Denied(_)) {
            return fault.into();
        }
        let advice = "SELECT coalesce( \
            (SELECT format('`migrate` must run as the owner of schema countersign and its tables; the schema belongs to %s', \
                           nspowner::regrole) FROM pg_namespace WHERE nspname = 'countersign'), \
            format('run `migrate` as the database owner, or have the owner run `GRANT CREATE ON DATABASE %I TO %I`', \
                   current_database(), current_user))";
        fault.into_error(self.read_text(advice).await.as_deref().unwrap_or(ANY_ROLE))
    }

    /// The first value of a query's result; `None` if there is none, or after any error.
    pub(crate) async fn read_text(&self, query: &str) -> Option<String> {
        let (tx, rows) = self.begin(self.deadline, query).await.ok()?;
        tx.rollback().await.ok()?;
        Rows(rows).scalar().ok()
    }
}
