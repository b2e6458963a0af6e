//! Keeps a copy of the database, such as a restored backup, out of the original's Kafka consumer
//! groups, where it would take the original's records (`R__05_inbox_copies.sql`). Also chooses each
//! subscription's group (`R__05_inbox_groups.sql`), and lists unserved subscriptions
//! (`R__05_inbox_retirement.sql`).
//!
//! Each database has a *rank* in a group, which its members announce. A member with another rank
//! reveals a second database in the group, and the ranks decide which of the two is refused.

use crate::PostgresStore;
use crate::store::Statement;
use application_core::copies::CopySign;
use application_core::inbox::ports::{
    CopyRefusal, DefaultGroup, GroupCheck, GroupEntry, GroupRole, GroupStore,
};
use application_core::operator::ports::rows::Row as _;
use application_core::store::StoreError;

#[async_trait::async_trait]
impl GroupStore for PostgresStore {
    /// Records that this process uses the database, unless there is a sign that it is a copy.
    async fn enter_service(&self) -> Result<Option<CopySign>, StoreError> {
        self.run(async |mut tx| {
            let sign = self.enter_service_in(&mut tx).await?;
            tx.commit().await.map(|()| sign)
        })
        .await
    }

    /// The group to join. It differs from the configured one after an operator has made this copy
    /// independent with `countersign outbox detach`.
    async fn own_group(&self, configured: &str) -> Result<String, StoreError> {
        let name = || sqlx::query("SELECT countersign.own_group($1) AS name").bind(configured);
        Ok(self.run_query(name).await?.scalar()?)
    }

    /// The group of a subscription that configures none.
    async fn default_group(&self, default: &DefaultGroup) -> Result<String, StoreError> {
        let name = || query_about(default, "SELECT countersign.default_group($1, $2, $3, $4)");
        Ok(self.run_query(name).await?.scalar()?)
    }

    /// Makes `group` the subscription's stored group, and moves its position there.
    async fn enter_default_group(
        &self,
        default: &DefaultGroup,
        group: &str,
    ) -> Result<GroupEntry, StoreError> {
        let enter = "SELECT countersign.enter_default_group($1, $2, $3, $4, $5)";
        let enter = || query_about(default, enter).bind(group);
        let has_entered = self.run_query(enter).await?.scalar()?;
        Ok(if has_entered { GroupEntry::Entered } else { GroupEntry::Outdated })
    }

    /// The groups whose members must be inspected before this database publishes or takes a rank.
    async fn unchecked_groups(&self, configured: &[String]) -> Result<Vec<String>, StoreError> {
        let names = "SELECT ARRAY(SELECT countersign.unchecked_groups($1)) AS names";
        let names = || sqlx::query(names).bind(configured);
        Ok(self.run_query(names).await?.scalar()?)
    }

    /// Records a group's members, if they were listed, and returns this database's rank in the
    /// group. A candidate wants to join, and so may be given a new rank.
    async fn check_group(&self, check: GroupCheck<'_>) -> Result<Option<i64>, StoreError> {
        let (ranks, hosts): (Option<Vec<i64>>, Option<Vec<String>>) = check
            .members
            .map(|all| all.iter().map(|member| (member.rank, member.host.clone())).unzip())
            .unzip();

        let own_rank = match check.role {
            GroupRole::Member(rank) => Some(rank),
            GroupRole::Observer | GroupRole::Candidate => None,
        };

        let rank = || {
            sqlx::query("SELECT countersign.check_group($1, $2, $3, $4, $5, $6) AS rank")
                .bind(check.group)
                .bind(check.cluster)
                .bind(&ranks)
                .bind(&hosts)
                .bind(own_rank)
                .bind(check.role == GroupRole::Candidate)
        };
        Ok(self.run_query(rank).await?.scalar()?)
    }

    async fn refusal(&self) -> Result<Option<CopyRefusal>, StoreError> {
        let find = || sqlx::query("SELECT group_id, host FROM countersign.refusing_group()");
        let found = self.run_query(find).await?.optional()?;
        Ok(found.map(|(group, host)| CopyRefusal { group, host }))
    }
}

impl PostgresStore {
    /// Moves a subscription to `group` if its `group-prefix` has changed. That needs three things:
    /// the caller passes the former group as `vacated`, its members have stopped reporting, and
    /// this database is no copy. Otherwise it returns the former group instead of moving.
    #[doc(hidden)]
    pub async fn change_group_prefix(
        &self,
        subscription: &str,
        prefix: Option<&str>,
        group: &str,
        vacated: Option<&str>,
    ) -> Result<Option<String>, StoreError> {
        let change = || {
            sqlx::query("SELECT countersign.change_group_prefix($1, $2, $3, $4)")
                .bind(subscription)
                .bind(prefix)
                .bind(group)
                .bind(vacated)
        };
        Ok(self.run_query(change).await?.scalar()?)
    }

    /// Whether there is a group that this database has not joined, and in which its original could
    /// appear.
    #[doc(hidden)]
    pub async fn has_unjoined_group(&self) -> Result<bool, StoreError> {
        let exists = "SELECT EXISTS (SELECT FROM countersign.unjoined_groups()) AS found";
        Ok(self.run_query(|| sqlx::query(exists)).await?.scalar()?)
    }

    /// The subscriptions that have no process, but have stored records or unread events in a log,
    /// each with their number up to 10,000.
    #[doc(hidden)]
    pub async fn unserved_subscriptions(&self) -> Result<Vec<(String, u64)>, StoreError> {
        let list = "SELECT consumer, records FROM countersign.unserved_subscriptions()";
        let rows = self.run_query(|| sqlx::query(list)).await?;
        Ok(rows.each(|row| Ok((row.get("consumer")?, row.count("records")?)))?)
    }
}

/// A statement whose first four parameters describe a subscription.
fn query_about<'a>(default: &'a DefaultGroup, sql: &'static str) -> Statement<'a> {
    let DefaultGroup { consumer, topic, database, ending } = default;
    sqlx::query(sql).bind(consumer).bind(topic).bind(database).bind(ending)
}
