//! A consumer's topic incarnation and checkpoints.
//!
//! An *incarnation* is a cluster id and a topic id; offsets are meaningful only within one. Each
//! member *attaches* before it reads, which compares the incarnation that it observes with the
//! stored one:
//!
//! | State | Observed | Transition | Outcome |
//! |---|---|---|---|
//! | new | any | stores the ids: attached | `Ready` |
//! | attached | the same ids | none | `Ready` |
//! | attached | a new topic id | replaces the incarnation (`topic_recreated`) | `Ready` |
//! | attached | a topic id that was replaced earlier | none; the member retries | `StaleMetadata` |
//! | attached or stopped | another cluster id | sets `found_cluster_id`: stopped | `ClusterChanged` |
//! | stopped | the stored cluster id | clears `found_cluster_id`: attached | `Ready` |
//! | accepted | the accepted cluster id | replaces the incarnation (`cluster_changed`): attached | `Ready` |
//!
//! An operator's `subscriptions reset` moves a stopped subscription to accepted. Replacing the
//! incarnation discards the checkpoints, cancels the replays that were counted in the old one, and
//! moves stored records to negative offsets.
//!
//! Invariant: members attach under the subscription's row lock, so a change is applied and audited
//! once.

use super::handle::PostgresInbox;
use crate::errors::Fault;
use crate::jobs::topics::identity;
use crate::store::{Statement, Tx};
use application_core::copies::ORIGINAL_TOPIC;
use application_core::inbox::ports::{
    AttachOutcome, MemberReport, PartitionState, PeerContracts, TopicState, TopicStore,
};
use application_core::operator::ports::rows::Row as _;
use application_core::store::StoreError;
use domain_core::topic::{OffsetStamp, TopicChange, TopicIdentity};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Attaching may rewrite every stored record of the topic.
const ATTACH_DEADLINE: Duration = Duration::from_secs(60);

#[async_trait::async_trait]
impl TopicStore for PostgresInbox {
    async fn attach(
        &self,
        topic: &str,
        group: &str,
        observed: &TopicIdentity,
        partitions: i32,
    ) -> Result<AttachOutcome, StoreError> {
        let subscription = Subscription { inbox: self, topic };
        self.store
            .run_for(ATTACH_DEADLINE, async |mut tx| {
                let attached = subscription.attach(&mut tx, group, observed, partitions).await?;
                tx.commit().await?;
                Ok(attached)
            })
            .await
    }

    async fn checkpoint(
        &self,
        topic: &str,
        group: &str,
        report: &MemberReport,
    ) -> Result<TopicState, StoreError> {
        self.save_report(topic, group, report, Checkpoints::Save).await
    }

    /// Resumes a partition whose checkpoint the topic no longer had, at the offset that an operator
    /// has set with Kafka's tools.
    async fn adopt_offset(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<(), StoreError> {
        let subscription = Subscription { inbox: self, topic };
        let adopt = || {
            subscription.query(include_str!("sql/adopt_offset.sql")).bind(partition).bind(offset)
        };
        self.store.run_query(adopt).await.map(drop)
    }

    /// Whether the subscription is new, so that its topic's end offsets are still to be saved.
    async fn lacks_initial_ends(&self, topic: &str) -> Result<bool, StoreError> {
        let find = "SELECT EXISTS (SELECT FROM countersign.inbox_subscription \
                                    WHERE (consumer_id, topic) = ($1, $2) AND initial_ends IS NULL)";
        let find = || sqlx::query(find).bind(self.consumer.id.as_str()).bind(topic);
        Ok(self.store.run_query(find).await?.scalar()?)
    }

    async fn save_initial_ends(&self, topic: &str, ends: &[i64]) -> Result<(), StoreError> {
        let save = "SELECT countersign.save_initial_ends($1, $2, $3)";
        let save = || sqlx::query(save).bind(self.consumer.id.as_str()).bind(topic).bind(ends);
        self.store.run_query(save).await.map(drop)
    }

    async fn has_consumed(&self) -> Result<bool, StoreError> {
        // The order makes this one step in an index.
        let find = "SELECT (SELECT applied_at FROM countersign.inbox_consumption \
                             WHERE consumer_id = $1 ORDER BY applied_at DESC LIMIT 1) IS NOT NULL";
        let find = || sqlx::query(find).bind(self.consumer.id.as_str());
        Ok(self.store.run_query(find).await?.scalar()?)
    }

    /// Records the contracts (event types) that a member accepts from these offsets on, so that an
    /// event that was filtered out is not reported as missing.
    async fn record_filter(
        &self,
        topic: &str,
        identity: &TopicIdentity,
        contracts: &[&str],
        next_offsets: &[i64],
    ) -> Result<(), StoreError> {
        // A generation above 0 is a replay that applies events again, which is not checked.
        if self.consumer.effect_generation != 0 {
            return Ok(());
        }

        let record = || {
            sqlx::query("SELECT countersign.record_filter($1, $2, $3, $4, $5, $6)")
                .bind(self.consumer.id.as_str())
                .bind(topic)
                .bind(&identity.cluster_id)
                .bind(&identity.topic_id)
                .bind(contracts)
                .bind(next_offsets)
        };
        self.store.run_query(record).await.map(drop)
    }

    /// The contracts besides `accepted` that other members have recorded. Their records must not be
    /// filtered out.
    async fn peer_contracts(
        &self,
        topic: &str,
        identity: &TopicIdentity,
        accepted: &[&str],
    ) -> Result<PeerContracts, StoreError> {
        if self.consumer.effect_generation != 0 {
            return Ok(PeerContracts::default());
        }

        let read = || {
            sqlx::query(
                "SELECT contracts, is_overdue \
                 FROM countersign.peer_contracts($1, $2, $3, $4, $5)",
            )
            .bind(self.consumer.id.as_str())
            .bind(topic)
            .bind(&identity.cluster_id)
            .bind(&identity.topic_id)
            .bind(accepted)
        };
        let (contracts, is_overdue) = self.store.run_query(read).await?.one()?;
        Ok(PeerContracts { contracts, is_overdue })
    }
}

/// What a member's report does to the stored checkpoints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Checkpoints {
    /// Its offsets replace them.
    Save,
    /// Existing ones stay, because the member saves them separately.
    Keep,
}

impl PostgresInbox {
    /// Saves a member's report on its partitions, and returns the subscription's current state.
    pub(super) async fn save_report(
        &self,
        topic: &str,
        group: &str,
        report: &MemberReport,
        checkpoints: Checkpoints,
    ) -> Result<TopicState, StoreError> {
        let subscription = Subscription { inbox: self, topic };
        let (partitions, truncated): (Vec<_>, Vec<_>) = report
            .partitions
            .iter()
            .map(|partition| (partition.partition, partition.truncated))
            .unzip();
        let (next, end): (Vec<_>, Vec<_>) =
            report.partitions.iter().map(|partition| partition.offsets.unzip()).unzip();
        // PostgreSQL's text cannot have a NUL character.
        let reason = report.reason.as_ref().map(|reason| reason.replace('\0', "\u{fffd}"));

        self.store
            .run(async |mut tx| {
                let save = subscription
                    .query(include_str!("sql/checkpoint.sql"))
                    .bind(group)
                    .bind(report.revision)
                    .bind(&reason)
                    .bind(&partitions)
                    .bind(&next)
                    .bind(&end)
                    .bind(&truncated)
                    .bind(checkpoints == Checkpoints::Keep);
                tx.execute(save).await?;

                let state = subscription.state(&mut tx, group).await?;
                tx.commit().await?;
                Ok(state)
            })
            .await
    }
}

struct Subscription<'a> {
    inbox: &'a PostgresInbox,
    topic: &'a str,
}

impl Subscription<'_> {
    /// A statement with the consumer as `$1` and the topic as `$2`.
    fn query(&self, sql: &'static str) -> Statement<'_> {
        sqlx::query(sql).bind(self.inbox.consumer.id.as_str()).bind(self.topic)
    }

    /// Applies the transition from the module's table.
    async fn attach(
        &self,
        tx: &mut Tx,
        group: &str,
        observed: &TopicIdentity,
        partitions: i32,
    ) -> Result<AttachOutcome, Fault> {
        let is_original = sqlx::query("SELECT countersign.is_original_topic($1, $2)");
        if tx.scalar(is_original.bind(self.topic).bind(&observed.cluster_id)).await? {
            return Err(Fault::Refused(format!("topic {} {ORIGINAL_TOPIC}", self.topic)));
        }

        let lock = include_str!("sql/lock_subscription.sql");
        let timeout = self.inbox.request_timeout().as_secs_f64();
        let lock = self.query(lock).bind(group).bind(timeout).bind(self.inbox.worker_contracts());
        let rows = tx.fetch(lock).await?;
        let row = rows.row()?;
        let known = identity(row)?;
        let replaced: Vec<Option<String>> = row.get("replaced_topic_ids")?;
        let accepted: Option<String> = row.get("accepted_cluster_id")?;

        // The audit action if the incarnation is to be replaced.
        let replacement = match known.change_to(observed) {
            None => None,
            Some(TopicChange::Recreated) if replaced.contains(&observed.topic_id) => {
                return Ok(AttachOutcome::StaleMetadata);
            }
            Some(TopicChange::Recreated) => {
                // The relay may not have noticed yet, and this needs the former checkpoints.
                let record = sqlx::query("SELECT countersign.record_recreated_topic($1, $2, $3)");
                let TopicIdentity { cluster_id, topic_id } = observed;
                tx.execute(record.bind(self.topic).bind(cluster_id).bind(topic_id)).await?;
                Some("topic_recreated")
            }
            Some(TopicChange::ClusterReplaced) if accepted == observed.cluster_id => {
                Some("cluster_changed")
            }
            Some(TopicChange::ClusterReplaced) => {
                let stop = "UPDATE countersign.inbox_subscription SET found_cluster_id = $3 \
                             WHERE consumer_id = $1 AND topic = $2";
                tx.execute(self.query(stop).bind(&observed.cluster_id)).await?;
                return Ok(AttachOutcome::ClusterChanged(known.cluster_id.unwrap_or_default()));
            }
        };

        // Move stored records to negative offsets: all of them after a replacement, and otherwise
        // those of partitions that are gone, which a member that noticed a change late may have
        // stored. `origin` is the incarnation that they were read from.
        let origin = replacement.map(|_| known).unwrap_or_default();
        let rekey = self
            .query(include_str!("sql/rekey_holds.sql"))
            .bind(partitions)
            .bind(replacement.is_some())
            .bind(origin.cluster_id)
            .bind(origin.topic_id);
        tx.execute(rekey).await?;
        tx.execute(self.query("SELECT countersign.recount_holds($1, $2)")).await?;

        if let Some(replacement) = replacement {
            let replace = self.query(include_str!("sql/replace_topic.sql"));
            tx.execute(
                replace.bind(&observed.cluster_id).bind(&observed.topic_id).bind(replacement),
            )
            .await?;
        }

        // Store what is not known yet, and end a stop for another cluster.
        let learn = "UPDATE countersign.inbox_subscription \
                        SET cluster_id = coalesce(cluster_id, $3), topic_id = coalesce(topic_id, $4), found_cluster_id = NULL, \
                            initial_partitions = coalesce(initial_partitions, (SELECT max(partition) + 1 \
                                FROM countersign.inbox_partition WHERE consumer_id = $1 AND topic = $2), $5) \
                      WHERE consumer_id = $1 AND topic = $2";
        tx.execute(
            self.query(learn).bind(&observed.cluster_id).bind(&observed.topic_id).bind(partitions),
        )
        .await?;
        Ok(AttachOutcome::Ready(self.state(tx, group).await?))
    }

    async fn state(&self, tx: &mut Tx, group: &str) -> Result<TopicState, Fault> {
        let state = self.query(include_str!("sql/topic_state.sql"));
        let generation = self.inbox.consumer.effect_generation;
        let rows = tx.fetch(state.bind(group).bind(generation)).await?;

        // A failover can lose the row. The empty stamp makes the member attach again.
        let Some(first) = rows.iter().next() else {
            return Ok(TopicState::default());
        };
        self.inbox.is_paused.store(first.get("paused")?, Ordering::Relaxed);

        let mut partitions = BTreeMap::new();
        for row in rows.iter() {
            if let Some(partition) = row.get::<Option<i32>>("partition")? {
                let state = PartitionState {
                    checkpoint: row.get("checkpoint")?,
                    reset_revision: row.get("partition_reset_revision")?,
                    truncated: row.get("truncated")?,
                    stored: row.count("stored")?,
                };
                partitions.insert(partition, state);
            }
        }

        Ok(TopicState {
            stamp: OffsetStamp { identity: identity(first)?, revision: first.get("revision")? },
            reset_revision: first.get("reset_revision")?,
            partitions,
            recent_loss: first.get("recent_loss")?,
        })
    }
}
