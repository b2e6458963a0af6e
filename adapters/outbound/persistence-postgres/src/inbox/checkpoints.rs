//! Stores a consumer's checkpoints (the next offset of each partition), where it starts, and its
//! moves between topics. Here an *epoch* changes with each database restart, failover or restore.
//! The rules are in `R__05_inbox_checkpoints*.sql`.

use super::handle::PostgresInbox;
use super::topics::Checkpoints;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{
    AssignedPartition, CheckpointOwner, CheckpointStore, CheckpointUpdate, CommitOrigin,
    DatabaseEpoch, DeliveryCount, IGNORES_ID_HEADER, MemberReport, PreviousTopic, ResumePoints,
    SaveOutcome, StartState, TopicMoveStore, TopicState,
};
use application_core::store::StoreError;
use domain_core::identity::CommandId;
use domain_core::topic::TopicIdentity;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time limit for moving a subscription to another topic, which rewrites every stored record of
/// the old one.
const MOVE_DEADLINE: Duration = Duration::from_secs(60);

#[async_trait::async_trait]
impl CheckpointStore for PostgresInbox {
    /// A value that changes whenever anything that an idle consumer polls for does.
    fn heartbeat(&self) -> Option<String> {
        self.digest()
    }

    async fn start_state(&self, topic: &str) -> Result<StartState, StoreError> {
        // A webhook subscription has exactly one topic, so a row for another topic means that it
        // has started there. A log (a topic's stand-in inside the database) does not count, because
        // `countersign dev` reads one before `countersign serve` starts.
        let find = "SELECT EXISTS (SELECT FROM countersign.inbox_subscription \
                                    WHERE consumer_id = $1 AND (topic = $2 OR $3 AND NOT countersign.is_log(topic))), \
                           EXISTS (SELECT FROM countersign.inbox_awaited_topic WHERE consumer_id = $1 AND topic = $2)";
        let find = || {
            sqlx::query(find).bind(self.consumer.id.as_str()).bind(topic).bind(self.has_receiver())
        };

        Ok(match self.store.run_query(find).await?.one()? {
            (true, _) => StartState::Started,
            (false, true) => StartState::TopicWasMissing,
            (false, false) => StartState::New,
        })
    }

    async fn record_missing_topic(&self, topic: &str) -> Result<(), StoreError> {
        let insert = "INSERT INTO countersign.inbox_awaited_topic (consumer_id, topic) VALUES ($1, $2) \
             ON CONFLICT DO NOTHING";
        let insert = || sqlx::query(insert).bind(self.consumer.id.as_str()).bind(topic);
        self.store.run_query(insert).await.map(drop)
    }

    /// Creates the subscription with these first offsets. Returns `false` if it exists.
    async fn start_at(
        &self,
        topic: &str,
        group: &str,
        identity: &TopicIdentity,
        offsets: &[i64],
    ) -> Result<bool, StoreError> {
        let start = "SELECT WHERE countersign.start_subscription($1, $2, $3, $4, $5, $6)";
        let start = || {
            sqlx::query(start)
                .bind(self.consumer.id.as_str())
                .bind(topic)
                .bind(group)
                .bind(&identity.cluster_id)
                .bind(&identity.topic_id)
                .bind(offsets)
        };
        Ok(!self.store.run_query(start).await?.is_empty())
    }

    /// Stores the rule that gives other producers' records their event ids, unless another rule has
    /// been used, and returns the stored one. `is_used` says that `rule` has given a record its id.
    async fn pin_id_rule(
        &self,
        topic: &str,
        rule: &str,
        is_used: bool,
    ) -> Result<Option<String>, StoreError> {
        let query = |sql| sqlx::query(sql).bind(self.consumer.id.as_str()).bind(topic);
        let read = "SELECT min(id_rule) FROM countersign.inbox_subscription WHERE (consumer_id, topic) = ($1, $2)";
        self.store
            .run(async |mut tx| {
                let pin = query(include_str!("sql/pin_id_rule.sql"));
                tx.execute(pin.bind(rule).bind(is_used).bind(IGNORES_ID_HEADER)).await?;
                tx.fetch_and_commit(query(read)).await?.scalar()
            })
            .await
    }

    /// Stores that the consumer unwraps Avro unions, if it does. Returns whether it ever has.
    async fn pin_union_format(&self, unwraps: bool) -> Result<bool, StoreError> {
        let pin = "WITH pinned AS (UPDATE countersign.inbox_subscription SET unwraps_unions = true \
                                    WHERE consumer_id = $1 AND $2 AND unwraps_unions IS NULL) \
                   SELECT $2 OR EXISTS (SELECT FROM countersign.inbox_subscription WHERE consumer_id = $1 AND unwraps_unions)";
        let pin = || sqlx::query(pin).bind(self.consumer.id.as_str()).bind(unwraps);
        Ok(self.store.run_query(pin).await?.scalar()?)
    }

    async fn resume(
        &self,
        owner: &CheckpointOwner,
        epoch: Option<&DatabaseEpoch>,
        partitions: &[AssignedPartition],
    ) -> Result<Option<ResumePoints>, StoreError> {
        let resume = |tx| resume(tx, self, owner, epoch, partitions);
        let points = self.store.run(resume).await?;
        if let Some(points) = &points {
            self.set_epoch(points.epoch.clone());
        }
        Ok(points)
    }

    /// Saves checkpoints, and adds `filtered` to the count of records that the subscription's
    /// filter has left out. After a conflict, that count stays as it was.
    async fn save(
        &self,
        owner: &CheckpointOwner,
        epoch: &DatabaseEpoch,
        updates: &[CheckpointUpdate],
        filtered: u64,
    ) -> Result<SaveOutcome, StoreError> {
        let partitions: Vec<_> = updates.iter().map(|update| update.partition).collect();
        let previous: Vec<_> = updates.iter().map(|update| update.previous).collect();
        let finished: Vec<_> = updates.iter().map(|update| update.finished).collect();
        let count = "UPDATE countersign.inbox_subscription SET filtered = filtered + $3 \
                      WHERE (consumer_id, topic) = ($1, $2)";

        self.store
            .run(async |mut tx| {
                let save = "SELECT countersign.save_checkpoints($1, $2, $3, $4, $5, $6, $7, $8)";
                let save = sqlx::query(save)
                    .bind(self.consumer.id.as_str())
                    .bind(&owner.topic)
                    .bind(owner.revision)
                    .bind(owner.replay.as_ref().map(|replay| replay.as_str()))
                    .bind(&epoch.0)
                    .bind(&partitions)
                    .bind(&previous)
                    .bind(&finished);
                let saved: bool = tx.scalar(save).await?;
                if saved && filtered > 0 {
                    let count = sqlx::query(count).bind(self.consumer.id.as_str());
                    tx.execute(count.bind(&owner.topic).bind(filtered.cast_signed())).await?;
                }

                tx.commit().await?;
                Ok(if saved { SaveOutcome::Saved } else { SaveOutcome::Conflict })
            })
            .await
    }

    /// Forgets which records were dead-lettered or skipped before these offsets, which Kafka has
    /// committed, so that it will not deliver them again.
    async fn forget_decisions(
        &self,
        topic: &str,
        committed: &BTreeMap<i32, i64>,
    ) -> Result<(), StoreError> {
        let forget = "SELECT countersign.forget_decisions($1, $2, part, before) \
                        FROM unnest($3::integer[], $4::bigint[]) AS committed (part, before)";
        let forget = || {
            sqlx::query(forget)
                .bind(self.consumer.id.as_str())
                .bind(topic)
                .bind(Vec::from_iter(committed.keys().copied()))
                .bind(Vec::from_iter(committed.values().copied()))
        };
        self.store.run_query(forget).await.map(drop)
    }

    async fn report_status(
        &self,
        topic: &str,
        group: &str,
        report: &MemberReport,
    ) -> Result<TopicState, StoreError> {
        self.save_report(topic, group, report, Checkpoints::Keep).await
    }

    async fn save_delivery_counts(
        &self,
        member: i64,
        counts: &[DeliveryCount],
    ) -> Result<(), StoreError> {
        let column = |value: fn(&DeliveryCount) -> u64| {
            Vec::from_iter(counts.iter().map(|count| value(count).cast_signed()))
        };
        let ages = Vec::from_iter(counts.iter().map(|count| count.age.as_secs_f64()));

        let save = || {
            sqlx::query("SELECT countersign.save_delivery_counts($1, $2, $3, $4, $5, $6)")
                .bind(self.consumer.id.as_str())
                .bind(member)
                .bind(column(|count| count.minute))
                .bind(&ages)
                .bind(column(|count| count.applied))
                .bind(column(|count| count.failed))
        };
        self.store.run_query(save).await.map(drop)
    }

    fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    /// Records a problem that does not stall the subscription, or without `detail` its end.
    async fn note_incident(&self, code: &str, detail: Option<&str>) -> Result<(), StoreError> {
        let note = || {
            sqlx::query("SELECT countersign.note_incident($1, $2, $3)")
                .bind(self.consumer.id.as_str())
                .bind(code)
                .bind(detail)
        };
        self.store.run_query(note).await.map(drop)
    }

    async fn replay_checkpoints(
        &self,
        replay: &CommandId,
    ) -> Result<BTreeMap<i32, i64>, StoreError> {
        let read = "SELECT key::integer AS partition, value::bigint AS next_offset \
                      FROM countersign.inbox_replay, jsonb_each_text(checkpoints) \
                      WHERE replay_id = $1";
        let read = || sqlx::query(read).bind(replay.as_str());
        let rows = self.store.run_query(read).await?;
        Ok(BTreeMap::from_iter(rows.all()?))
    }
}

/// Returns the database's epoch and the offset at which to resume each assigned partition, given
/// Kafka's committed offsets. It returns `None` if `begin_resume.sql` rejects the `owner`.
async fn resume(
    mut tx: Tx,
    inbox: &PostgresInbox,
    owner: &CheckpointOwner,
    epoch: Option<&DatabaseEpoch>,
    partitions: &[AssignedPartition],
) -> Result<Option<ResumePoints>, Fault> {
    let consumer = inbox.consumer.id.as_str();
    let replay = owner.replay.as_ref().map(|replay| replay.as_str());
    let lock = sqlx::query(include_str!("sql/begin_resume.sql"))
        .bind(consumer)
        .bind(&owner.topic)
        .bind(owner.revision)
        .bind(replay)
        .bind(epoch.map(|epoch| epoch.0.as_str()));
    let Some(epoch) = tx.fetch(lock).await?.optional_scalar()? else {
        return tx.rollback().await.map(|()| None);
    };

    let numbers: Vec<_> = partitions.iter().map(|partition| partition.partition).collect();
    let commit = |assigned: &AssignedPartition| {
        let commit = assigned.commit.map(|(offset, origin)| (offset, origin_name(origin)));
        commit.unzip()
    };
    let (commits, origins): (Vec<_>, Vec<_>) = partitions.iter().map(commit).unzip();

    let resume = sqlx::query(include_str!("sql/resume.sql"))
        .bind(consumer)
        .bind(&owner.topic)
        .bind(&owner.group)
        .bind(replay)
        .bind(numbers)
        .bind(commits)
        .bind(origins);
    let rows = tx.fetch_and_commit(resume).await?;
    let offsets = rows.each(|row| Ok((row.get("partition")?, row.get("next_offset")?)))?;
    let epoch = DatabaseEpoch(epoch);
    let offsets = BTreeMap::from_iter(offsets);
    Ok(Some(ResumePoints { epoch, offsets }))
}

/// The name in `resume.sql` for the writer of Kafka's committed offset.
fn origin_name(origin: CommitOrigin) -> &'static str {
    match origin {
        CommitOrigin::Checkpoint => "CHECKPOINT",
        CommitOrigin::EarlierRelease => "EARLIER_RELEASE",
        CommitOrigin::OtherClient => "OTHER_CLIENT",
    }
}

#[async_trait::async_trait]
impl TopicMoveStore for PostgresInbox {
    async fn previous_topics(
        &self,
        topic: &str,
        declared: &[String],
    ) -> Result<Vec<PreviousTopic>, StoreError> {
        // A webhook subscription has exactly one topic.
        let single_topic = self.has_receiver();
        let read = || {
            sqlx::query("SELECT * FROM countersign.previous_topics($1, $2, $3, $4)")
                .bind(self.consumer.id.as_str())
                .bind(topic)
                .bind(declared)
                .bind(single_topic)
        };
        Ok(self.store.run_query(read).await?.each(|row| {
            Ok(PreviousTopic { name: row.get("topic")?, is_read: row.get("is_read")? })
        })?)
    }

    async fn complete_move(&self, from: &str, to: &str, group: &str) -> Result<(), StoreError> {
        self.store
            .run_for(MOVE_DEADLINE, async |mut tx| {
                let complete =
                    sqlx::query("SELECT countersign.complete_topic_move($1, $2, $3, $4)")
                        .bind(self.consumer.id.as_str())
                        .bind(from)
                        .bind(to)
                        .bind(group);
                tx.execute(complete).await?;
                tx.commit().await
            })
            .await
    }
}
