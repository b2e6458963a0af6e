//! Records in backoff, stored in `inbox_hold` beside the held ones.

use super::handle::PostgresInbox;
use super::holds;
use application_core::inbox::ports::{
    DueRecord, HoldOutcome, Outstanding, Record, Response, RetryStore,
};
use application_core::store::StoreError;
use domain_core::inbox::Trouble;
use domain_core::inbox::schedule::Retry;
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{Postgres, Row as _};
use std::sync::Arc;
use std::time::Duration;

impl PostgresInbox {
    /// A statement whose first five parameters identify a stored record.
    fn record_query(
        &self,
        sql: &'static str,
        record: &Record,
    ) -> Query<'static, Postgres, PgArguments> {
        self.query(sql)
            .bind(&*record.topic)
            .bind(record.partition)
            .bind(record.offset)
    }
}

#[async_trait::async_trait]
impl RetryStore for PostgresInbox {
    async fn store_failure(
        &self,
        record: &Record,
        trouble: &Trouble,
        response: Option<&Response>,
        retry: Option<Retry>,
    ) -> Result<HoldOutcome, StoreError> {
        self.store
            .run(async |mut tx| {
                let hold = retry.is_none().then_some(trouble);
                let stored = tx.change(holds::store(self, record, hold)).await?;
                let note = self
                    .record_query(include_str!("sql/note_failure.sql"), record)
                    // After a hold, an operator's retry starts a new schedule.
                    .bind(retry.map_or(0, |retry| retry.attempts.cast_signed()))
                    .bind(retry.map(|retry| retry.delay.as_secs_f64()))
                    .bind(response.map(|response| i32::from(response.status)))
                    .bind(&trouble.reason)
                    .bind(response.map(|response| response.excerpt.clone()));
                if stored > 0 {
                    tx.change(note).await?;
                }
                tx.commit().await?;
                self.retry_scheduled(&record.topic, record.partition);
                Ok(if stored == 0 {
                    HoldOutcome::Full
                } else {
                    HoldOutcome::Stored
                })
            })
            .await
    }

    async fn due(
        &self,
        topic: &str,
        partition: i32,
        except: &[Vec<u8>],
        limit: usize,
    ) -> Result<Vec<DueRecord>, StoreError> {
        let read = self.store.run(async |mut tx| {
            let due = self
                .query(include_str!("sql/due.sql"))
                .bind(topic)
                .bind(partition)
                .bind(except)
                .bind(i64::try_from(limit).unwrap_or(i64::MAX));
            let rows = tx.all(due).await?;
            tx.commit().await?;
            let topic: Arc<str> = topic.into();
            let due = |row: &PgRow| {
                Ok(DueRecord {
                    record: holds::record(&topic, row)?,
                    attempts: row
                        .try_get::<Option<i32>, _>("attempts")?
                        .map(i32::unsigned_abs),
                    failing_for: Duration::from_secs_f64(row.try_get("failing_for")?),
                    released: row.try_get("released")?,
                })
            };
            rows.iter().map(due).collect()
        });
        match except {
            [] => self.unless_idle(topic, partition, read).await,
            // An empty result says nothing about those keys.
            _ => read.await,
        }
    }

    async fn outstanding(&self, topic: &str, partition: i32) -> Result<Outstanding, StoreError> {
        self.store
            .run(async |mut tx| {
                let query = self.query(include_str!("sql/outstanding.sql"));
                let row = tx.one(query.bind(topic).bind(partition)).await?;
                tx.commit().await?;
                Ok(match row.try_get::<Option<bool>, _>(0)? {
                    None => Outstanding::Nothing,
                    Some(false) => Outstanding::Answered,
                    Some(true) => Outstanding::Unanswered,
                })
            })
            .await
    }

    async fn has_successor(&self, record: &Record) -> Result<bool, StoreError> {
        self.store
            .run(async |mut tx| {
                let query = self.record_query(include_str!("sql/has_successor.sql"), record);
                let row = tx.one(query).await?;
                tx.commit().await?;
                Ok(row.try_get::<bool, _>(0)?)
            })
            .await
    }

    async fn discard(&self, record: &Record) -> Result<(), StoreError> {
        self.store
            .run(async |mut tx| {
                let delete = "DELETE FROM countersign.inbox_hold WHERE consumer_id = $1 \
                          AND effect_generation = $2 \
                             AND topic = $3 AND partition = $4 AND record_offset = $5 \
                             AND record_value = $6";
                tx.change(self.record_query(delete, record).bind(&record.value))
                    .await?;
                tx.commit().await
            })
            .await
    }

    async fn reopen(&self, topic: &str, outage: Duration) -> Result<(), StoreError> {
        self.store
            .run(async |mut tx| {
                let reopen = self
                    .query(include_str!("sql/reopen.sql"))
                    .bind(topic)
                    .bind(outage.as_secs_f64());
                tx.change(reopen).await?;
                tx.commit().await
            })
            .await
    }
}
