//! Ownership of consumer groups, and subscriptions that no process serves. The rules are in `R__5_copies.sql` and
//! `R__5_retirement.sql`.

use crate::PostgresStore;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{CopyRefusal, GroupCheck, GroupRole, GroupStore};
use application_core::store::StoreError;
use sqlx::Row as _;

#[async_trait::async_trait]
impl GroupStore for PostgresStore {
    async fn own_group(&self, configured: &str) -> Result<String, StoreError> {
        self.run(async |mut tx| {
            let name = sqlx::query("SELECT countersign.own_group($1) AS name").bind(configured);
            let row = tx.one(name).await?;
            tx.commit().await?;
            Ok(row.try_get("name")?)
        })
        .await
    }

    async fn unchecked_groups(&self, configured: &[String]) -> Result<Vec<String>, StoreError> {
        self.run(async |mut tx| {
            let names = "SELECT ARRAY(SELECT countersign.unchecked_groups($1)) AS names";
            let row = tx.one(sqlx::query(names).bind(configured)).await?;
            tx.commit().await?;
            Ok(row.try_get("names")?)
        })
        .await
    }

    async fn check_group(&self, check: GroupCheck<'_>) -> Result<Option<i64>, StoreError> {
        let (ranks, hosts): (Option<Vec<i64>>, Option<Vec<String>>) = check
            .members
            .map(|all| all.iter().map(|one| (one.rank, one.host.clone())).unzip())
            .unzip();
        let held = match check.role {
            GroupRole::Member(rank) => Some(rank),
            GroupRole::Observer | GroupRole::Candidate => None,
        };
        self.run(async |mut tx| {
            let rank =
                sqlx::query("SELECT countersign.check_group($1, $2, $3, $4, $5, $6) AS rank")
                    .bind(check.group)
                    .bind(check.cluster)
                    .bind(&ranks)
                    .bind(&hosts)
                    .bind(held)
                    .bind(check.role == GroupRole::Candidate);
            let row = tx.one(rank).await?;
            tx.commit().await?;
            Ok(row.try_get("rank")?)
        })
        .await
    }

    async fn refusal(&self) -> Result<Option<CopyRefusal>, StoreError> {
        self.run(async |mut tx| {
            let refusal = refusal(&mut tx).await?;
            tx.commit().await?;
            Ok(refusal)
        })
        .await
    }
}

impl PostgresStore {
    /// Like [`GroupStore::refusal`]. Unless the database is refused, it also notes that the database is in service, which
    /// guards it against `outbox detach`.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn enter_service(&self) -> Result<Option<CopyRefusal>, StoreError> {
        self.run(async |mut tx| {
            let refusal = refusal(&mut tx).await?;
            if refusal.is_none() {
                let mark = sqlx::query("SELECT countersign.mark_served()");
                tx.change(mark).await?;
            }
            tx.commit().await?;
            Ok(refusal)
        })
        .await
    }

    /// Moves a subscription to `group` if its `group-prefix` has changed. Returns the former group instead, unless that is
    /// `vacated`, its members have stopped reporting and this database is no copy.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn change_group_prefix(
        &self,
        subscription: &str,
        prefix: Option<&str>,
        group: &str,
        vacated: Option<&str>,
    ) -> Result<Option<String>, StoreError> {
        self.run(async |mut tx| {
            let change = sqlx::query("SELECT countersign.change_group_prefix($1, $2, $3, $4)")
                .bind(subscription)
                .bind(prefix)
                .bind(group)
                .bind(vacated);
            let row = tx.one(change).await?;
            tx.commit().await?;
            Ok(row.try_get(0)?)
        })
        .await
    }

    /// Whether there is a group that this database has not joined, and in which its original could appear.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn has_unjoined_group(&self) -> Result<bool, StoreError> {
        self.run(async |mut tx| {
            let exists = "SELECT EXISTS (SELECT FROM countersign.unjoined_groups()) AS found";
            let row = tx.one(sqlx::query(exists)).await?;
            tx.commit().await?;
            Ok(row.try_get("found")?)
        })
        .await
    }

    /// The subscriptions that have stored records and no process, each with its number of records up to 10,000.
    ///
    /// # Errors
    /// [`StoreError`].
    #[doc(hidden)]
    pub async fn unserved_subscriptions(&self) -> Result<Vec<(String, u64)>, StoreError> {
        self.run(async |mut tx| {
            let list = "SELECT consumer, records FROM countersign.unserved_subscriptions()";
            let rows = tx.all(sqlx::query(list)).await?;
            tx.commit().await?;
            let mut unserved = Vec::new();
            for row in rows {
                let records: i64 = row.try_get("records")?;
                unserved.push((row.try_get("consumer")?, records.unsigned_abs()));
            }
            Ok(unserved)
        })
        .await
    }
}

async fn refusal(tx: &mut Tx) -> Result<Option<CopyRefusal>, Fault> {
    let find = sqlx::query("SELECT group_id, host FROM countersign.refusing_group()");
    let Some(row) = tx.all(find).await?.pop() else {
        return Ok(None);
    };
    Ok(Some(CopyRefusal {
        group: row.try_get("group_id")?,
        host: row.try_get("host")?,
    }))
}
