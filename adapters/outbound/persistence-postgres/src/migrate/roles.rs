//! Grants the `countersign_*` roles, and runs migrations on a server where they do not exist and
//! cannot be created. It also has the checks that accompany a grant: whether two connections reach
//! one database, and whether a membership depends on a user that may be removed.
//!
//! Invariant: the migration files and their checksums are the same everywhere. A grant to a missing
//! role goes to the schema's owner instead, who has that privilege already.

use crate::PostgresStore;
use application_core::store::StoreError;
use sqlx::AssertSqlSafe;

/// The roles that migrations grant to unconditionally, and that the server lacks.
pub(super) const MISSING: &str = "SELECT name FROM unnest(ARRAY['countersign_business', 'countersign_relay', \
     'countersign_consumer', 'countersign_operator', 'countersign_reader']) AS name WHERE to_regrole(name) IS NULL";

/// A PL/pgSQL statement that runs `sql` whichever roles exist.
pub(super) fn execute(sql: &str) -> String {
    // Migrations 0006 and 0007 try to create the roles that `begin.sql` could not. Extend their
    // exception handlers, so that they also tolerate a user who may not create roles.
    let sql = if sql.contains("CREATE ROLE") {
        sql.replace(
            "OR unique_violation THEN",
            "OR unique_violation OR insufficient_privilege THEN",
        )
    } else {
        sql.to_owned()
    };

    // On the server, the pattern replaces each missing role in a list of grantees with
    // CURRENT_USER. If no role is missing, the fallback pattern matches nothing.
    format!(
        "EXECUTE regexp_replace($countersign_step$\n{sql}\n$countersign_step$,\n    \
         (SELECT coalesce('(?<=TO|,)[[:space:]]+(' || string_agg(name, '|') || ')(?=[,;])', '^all roles exist')\n       \
         FROM ({MISSING}) AS missing),\n    ' CURRENT_USER', 'g');"
    )
}

impl PostgresStore {
    /// Whether both stores reach one database, by whichever route.
    /// A copy has the same ids, but does not share its locks.
    #[doc(hidden)]
    pub async fn is_same_database(&self, other: &Self) -> Result<bool, StoreError> {
        self.run(async |mut tx| {
            // Take a random advisory lock here, and see whether the other store finds it taken.
            let lock = "SELECT key, pg_advisory_xact_lock(key) \
                        FROM hashtextextended(gen_random_uuid()::text, 0) AS key";
            let key: i64 = tx.scalar(sqlx::query(lock)).await?;
            let is_locked = other.run(async |tx| {
                let probe = sqlx::query("SELECT WHERE NOT pg_try_advisory_xact_lock($1)");
                Ok(!tx.fetch_and_commit(probe.bind(key)).await?.is_empty())
            });
            let is_locked = is_locked.await;
            tx.commit().await.map(|()| is_locked)
        })
        .await?
    }

    /// A warning if removing a user would also remove memberships of the roles, or the ability to
    /// grant them.
    #[doc(hidden)]
    pub async fn membership_warning(&self) -> Result<Option<String>, StoreError> {
        let rows = self.run_query(|| sqlx::query(include_str!("grantors.sql"))).await?;
        let users: Vec<&str> = rows.scalars()?;

        Ok((!users.is_empty()).then(|| {
            format!(
                "memberships of the countersign_* roles depend on the user {}. PostgreSQL removes a \
                 user's grants together with the user, so appends and delivery would fail, and only a \
                 superuser could grant the roles again. Have a role without a login make the grants; \
                 see docs/guides/deployment.md#roles-that-outlive-their-users",
                users.join(" and the user ")
            )
        }))
    }

    /// Grants a role to the user of `grantee`, and returns that user's quoted name.
    ///
    /// # Errors
    /// [`StoreError`], for example if this user may not grant the role.
    #[doc(hidden)]
    pub async fn grant_role(
        &self,
        role: &'static str,
        grantee: &Self,
    ) -> Result<String, StoreError> {
        let user = || sqlx::query("SELECT quote_ident(current_user)");
        let user: String = grantee.run_query(user).await?.scalar()?;
        let grant = format!("GRANT {role} TO {user} WITH INHERIT TRUE");
        self.run_query(|| sqlx::query(AssertSqlSafe(grant.as_str()))).await?;
        Ok(user)
    }
}
