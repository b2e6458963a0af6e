//! Stores consumed records that failed, with their next retry time, in `inbox_hold`, and reads back
//! those that are due. A record without a retry time is *held* until an operator acts.

use super::handle::PostgresInbox;
use super::holds;
use crate::store::Statement;
use application_core::inbox::ports::{
    DueRecord, HoldOutcome, Outstanding, Record, Response, RetryStore,
};
use application_core::store::StoreError;
use domain_core::inbox::Trouble;
use domain_core::inbox::schedule::{FailureKind, Retry};
use std::sync::Arc;
use std::time::Duration;

impl PostgresInbox {
    /// A statement whose first five parameters identify a stored record.
    pub(super) fn record_query(&self, sql: &'static str, record: &Record) -> Statement<'static> {
        self.query(sql).bind(&*record.topic).bind(record.partition).bind(record.offset)
    }

    /// Stores a record, which is held if it has a `failure`, and then runs `update` on it.
    async fn store_record(
        &self,
        record: &Record,
        failure: Option<&Trouble>,
        update: impl Fn() -> Statement<'static> + Sync,
    ) -> Result<HoldOutcome, StoreError> {
        self.store
            .run(async |mut tx| {
                let stored = tx.execute(holds::store(self.owner(), record, failure)).await?;
                if stored > 0 {
                    tx.execute(update()).await?;
                }

                tx.commit().await?;
                self.retry_scheduled(&record.topic, record.partition);
                Ok(if stored == 0 { HoldOutcome::Full } else { HoldOutcome::Stored })
            })
            .await
    }
}

#[async_trait::async_trait]
impl RetryStore for PostgresInbox {
    /// This store for another effect generation. Generation 0 is normal consumption, and each
    /// replay that applies events again has its own.
    fn of_generation(&self, generation: i64) -> Arc<dyn RetryStore> {
        let mut inbox = self.clone();
        inbox.consumer.effect_generation = generation;
        Arc::new(inbox)
    }

    /// Stores a record with its failure. It is due again after `retry`, and is held without one.
    async fn store_failure(
        &self,
        record: &Record,
        failure: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<HoldOutcome, StoreError> {
        let note = || {
            self.record_query(include_str!("sql/note_failure.sql"), record)
                // After a hold, an operator's retry starts a new schedule.
                .bind(retry.map_or(0, |retry| retry.attempts.cast_signed()))
                .bind(retry.map(|retry| retry.delay.as_secs_f64()))
                .bind(response.map(|response| i32::from(response.status)))
                .bind(&failure.reason)
                .bind(response.map(|response| response.excerpt.clone()))
                .bind(response.is_some_and(|response| response.kind == FailureKind::Final))
        };
        self.store_record(record, retry.is_none().then_some(failure), note).await
    }

    async fn postpone(
        &self,
        record: &Record,
        delay: Duration,
        patience: Duration,
    ) -> Result<HoldOutcome, StoreError> {
        let schedule = || {
            self.record_query(include_str!("sql/postpone.sql"), record)
                .bind(delay.as_secs_f64())
                .bind(patience.as_secs_f64())
        };
        self.store_record(record, None, schedule).await
    }

    async fn count_rejection(&self) -> Result<(), StoreError> {
        // The failures of a replay that applies events again raise no alert.
        let count = || self.query("SELECT countersign.note_rejection($1) WHERE $2 = 0");
        self.store.run_query(count).await.map(drop)
    }

    /// Up to `limit` records of the ordering keys whose first record is due, without the keys in
    /// `except`.
    async fn due(
        &self,
        topic: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError> {
        let read = self.store.run(async |tx| {
            let due = self
                .query(include_str!("sql/due.sql"))
                .bind(topic)
                .bind(partition)
                .bind(except)
                .bind(i64::try_from(limit).unwrap_or(i64::MAX));
            let rows = tx.fetch_and_commit(due).await?;

            let topic: Arc<str> = topic.into();
            rows.each(|row| {
                Ok(DueRecord {
                    record: holds::record(&topic, row)?,
                    attempts: row.get::<Option<i32>>("attempts")?.map(i32::unsigned_abs),
                    failing_for: Duration::from_secs_f64(row.get("failing_for")?),
                    released: row.get("released")?,
                    record_time: row.get("record_time")?,
                })
            })
        });

        match except {
            [] => self.unless_idle(topic, partition, read).await,
            // `unless_idle` skips later reads after an empty result, but that result says nothing
            // about the excepted keys.
            _ => read.await,
        }
    }

    /// Whether the partition has records that will be sent again, and if so, whether the receiver
    /// has failed to respond to them.
    async fn outstanding(&self, topic: &str, partition: i32) -> Result<Outstanding, StoreError> {
        let query = || self.query(include_str!("sql/outstanding.sql")).bind(topic).bind(partition);
        Ok(match self.store.run_query(query).await?.scalar()? {
            None => Outstanding::Nothing,
            Some(false) => Outstanding::Answered,
            Some(true) => Outstanding::Unanswered,
        })
    }

    /// Whether another record of its ordering key is stored behind this one.
    async fn has_successor(&self, record: &Record) -> Result<bool, StoreError> {
        let query = || self.record_query(include_str!("sql/has_successor.sql"), record);
        Ok(self.store.run_query(query).await?.scalar()?)
    }

    async fn discard(&self, record: &Record) -> Result<(), StoreError> {
        let delete = "DELETE FROM countersign.inbox_hold WHERE consumer_id = $1 \
                  AND effect_generation = $2 \
                     AND topic = $3 AND partition = $4 AND record_offset = $5 \
                     AND record_value = $6";
        let delete = || self.record_query(delete, record).bind(&record.value);
        self.store.run_query(delete).await.map(drop)
    }

    /// Schedules new retries for the records that were held during the receiver's `outage`, because
    /// they were not at fault.
    async fn reopen(&self, topic: &str, outage: Duration) -> Result<(), StoreError> {
        let reopen =
            || self.query(include_str!("sql/reopen.sql")).bind(topic).bind(outage.as_secs_f64());
        self.store.run_query(reopen).await.map(drop)
    }
}
