//! The inbox: events are applied in batches, each in one transaction that the handler shares. An
//! *inbox row* records that an event was applied, so that a duplicate is skipped. A consumer with a
//! webhook has no handler.
//!
//! Invariant: inbox rows are inserted before any effect, so two transactions that see an event for
//! the first time meet at the primary key. Nothing is committed after a statement failed, even if
//! the handler ignored the error, and no event is acknowledged after a handler has rolled its inbox
//! row back.

mod apply;
mod batch;
mod checkpoints;
mod decisions;
mod erased;
mod forgotten;
mod groups;
mod handle;
mod holds;
mod idle;
mod log;
mod new_subscriptions;
mod replays;
mod requests;
mod retries;
mod stores;
mod subscribers;
mod topics;
mod webhook;

pub use handle::PostgresInbox;
pub(crate) use replays::discard_cancelled_holds;

use crate::history::search::record_dead_letter;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, DeadLetter, Decisions, FailedAttempt, HoldOutcome, Inbox, Received,
    Record,
};
use application_core::store::StoreError;
use domain_core::inbox::{Answer, Trouble};
use handle::Delivery;
use std::sync::Arc;
use std::time::Duration;

#[async_trait::async_trait]
impl Inbox for PostgresInbox {
    async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError> {
        match (&self.delivery, events.first()) {
            (Delivery::Handler(handler), _) => apply::apply(self, handler, events).await,
            // A request cannot be rolled back, so a batch ends after its first event.
            (_, Some(first)) => {
                let attempt = self.attempt(first, AttemptInfo::first(first)).await;
                Ok(vec![attempt.map_err(|failed| failed.error)?])
            }
            (_, None) => Ok(Vec::new()),
        }
    }

    async fn attempt(
        &self,
        event: &Arc<Received>,
        info: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        match &self.delivery {
            Delivery::Handler(handler) => {
                Ok(apply::apply(self, handler, std::slice::from_ref(event)).await?[0])
            }
            Delivery::Webhook(webhook) => webhook.attempt(self, event, info).await,
            Delivery::Workers(workers) => workers.attempt(self, event, info).await,
        }
    }

    fn set_backlog(&self, has_backlog: bool) {
        if let Delivery::Workers(workers) = &self.delivery {
            workers.set_backlog(has_backlog);
        }
    }

    async fn hold(&self, record: &Record, failure: &Trouble) -> Result<HoldOutcome, StoreError> {
        self.store.run(async |tx| holds::hold(tx, self.owner(), record, failure).await).await
    }

    async fn released(&self, topic: &str, partition: i32) -> Result<Vec<Record>, StoreError> {
        let read =
            self.store.run(async |tx| holds::released(tx, self.owner(), topic, partition).await);
        self.unless_idle(topic, partition, read).await
    }

    /// Deletes up to `most` inbox rows that are older than `older_than`, and returns their number.
    async fn forget(&self, older_than: Duration, most: u32) -> Result<u64, StoreError> {
        let forget = || {
            sqlx::query(include_str!("sql/forget.sql"))
                .bind(self.consumer.id.as_str())
                .bind(older_than.as_secs_f64())
                .bind(i64::from(most))
        };
        let forgotten: i64 = self.store.run_query(forget).await?.scalar()?;
        Ok(forgotten.unsigned_abs())
    }

    async fn dead_lettered(&self, record: &Record, letter: &DeadLetter) -> Result<(), StoreError> {
        let event_id = record.headers.id.as_deref();
        self.store
            .run(async |mut tx| {
                tx.execute(decisions::remember(self, record)).await?;
                record_dead_letter(tx, &self.consumer, event_id, letter).await
            })
            .await
    }

    /// The partition's records that were dead-lettered or skipped, and must not be processed again.
    async fn decisions(&self, topic: &str, partition: i32) -> Result<Decisions, StoreError> {
        self.store.run(async |tx| decisions::read(tx, self, topic, partition).await).await
    }

    /// Whether each record is of an event that was deleted on request, and must not be applied.
    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        let records = records.iter().map(|record| (record, record.headers.id.as_deref()));
        let records = Vec::from_iter(records);
        self.store
            .run(async |mut tx| {
                let erased = erased::erased(&mut tx, &self.consumer, &records).await?;
                tx.commit().await.map(|()| erased)
            })
            .await
    }
}
