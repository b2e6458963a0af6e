//! One consumer's handle on the inbox tables, and its constructors.
//!
//! The inbox passes each new event either to a handler, which shares its transaction, or to a
//! *receiver*: a webhook or worker processes.

use super::holds::Owner;
use super::webhook::WebhookDelivery;
use crate::PostgresStore;
use crate::connection::Pool;
use application_core::inbox::pending_holds::PendingHolds;
use application_core::inbox::ports::{Consumer, DatabaseEpoch, Handler, Received, Webhook};
use application_core::inbox::workers::WorkerDelivery;
use application_core::inbox::{DRAIN_TIMEOUT, HANDLER_TIMEOUT};
use domain_core::identity::ContractId;
use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{Postgres, Transaction};
use std::collections::HashSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;

/// One consumer's inbox.
#[derive(Clone)]
pub struct PostgresInbox {
    pub(super) store: PostgresStore,
    pub(super) consumer: Consumer,
    pub(super) delivery: Delivery,
    /// The time limit of each call of the handler.
    pub(super) handler_timeout: Duration,
    /// How long a stopping consumer waits for its batch.
    pub(super) drain_timeout: Duration,
    /// Whether an event's handler owns its transaction, and so may commit it.
    pub(super) may_commit: Arc<dyn Fn(&Received) -> bool + Send + Sync>,
    /// The contracts whose handlers have issued COMMIT themselves.
    /// Each of their events gets its own transaction.
    pub(super) committing: Arc<Mutex<HashSet<ContractId>>>,
    /// Events that must be held instead of retried, because their writes may have committed.
    pub(super) pending_holds: Arc<PendingHolds>,
    /// The limit of held, retrying and blocked records per partition.
    pub(super) most_stored: i64,
    /// The epoch in which the consumer resumed its partitions. A restart, failover or restore
    /// changes it, and writes are then rejected.
    pub(super) epoch: Arc<Mutex<Option<DatabaseEpoch>>>,
    /// Whether the subscription was paused when its state was last read.
    pub(super) is_paused: Arc<AtomicBool>,
}

/// Who gets an inbox's events.
#[derive(Clone)]
pub(super) enum Delivery {
    Handler(Arc<PooledHandler>),
    Webhook(Arc<WebhookDelivery>),
    Workers(Arc<WorkerDelivery>),
}

/// An application's handler, and the connections on which it runs.
pub(super) struct PooledHandler {
    pub(super) call: Handler<Transaction<'static, Postgres>>,
    /// Separate from the store's pool, because a handler may be slow.
    pub(super) pool: Pool,
    /// Limits how many connections are taken from an application's pool.
    pub(super) permits: Option<Semaphore>,
}

impl PostgresInbox {
    /// The values with which this consumer stores a record.
    pub(super) fn owner(&self) -> Owner<'_> {
        Owner { consumer: &self.consumer, most_stored: self.most_stored, epoch: self.epoch() }
    }

    /// The default limit of held, retrying and blocked records per partition.
    pub const MOST_STORED: u32 = 10_000;

    /// Sets the handler's time limit. A webhook enforces its own, which this only makes known.
    #[must_use]
    pub fn with_handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = timeout;
        self
    }

    /// Sets how long a stopping consumer waits for its batch.
    #[must_use]
    pub fn with_drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout;
        self
    }

    /// Sets which events' handlers may commit their transactions. By default all may.
    #[must_use]
    pub fn allowing_commits(
        mut self,
        may_commit: impl Fn(&Received) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.may_commit = Arc::new(may_commit);
        self
    }

    /// How long a batch keeps starting handlers.
    /// It leaves most of the drain timeout for the last call and the commit.
    pub(super) fn batch_time(&self) -> Duration {
        (self.handler_timeout / 4).min(self.drain_timeout / 5)
    }

    /// How long an event can stay with the webhook or the handler after the inbox's checks.
    pub(super) fn request_timeout(&self) -> Duration {
        if self.has_receiver() {
            self.handler_timeout
        } else {
            self.handler_timeout + self.batch_time()
        }
    }

    /// Whether it delivers to a webhook or to workers, as a subscription of `serve` does.
    pub(super) fn has_receiver(&self) -> bool {
        !matches!(self.delivery, Delivery::Handler(_))
    }

    /// The contracts that its workers must handle, if it has workers.
    pub(super) fn worker_contracts(&self) -> Option<&[String]> {
        match &self.delivery {
            Delivery::Workers(workers) => Some(workers.contracts()),
            Delivery::Handler(_) | Delivery::Webhook(_) => None,
        }
    }

    pub(super) fn committing(&self) -> MutexGuard<'_, HashSet<ContractId>> {
        let contracts = self.committing.lock();
        contracts.unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn epoch(&self) -> Option<String> {
        let epoch = self.epoch.lock().unwrap_or_else(PoisonError::into_inner);
        epoch.as_ref().map(|epoch| epoch.0.clone())
    }

    pub(super) fn set_epoch(&self, epoch: DatabaseEpoch) {
        *self.epoch.lock().unwrap_or_else(PoisonError::into_inner) = Some(epoch);
    }

    /// A statement whose first two parameters identify the consumer.
    pub(super) fn query(&self, sql: &'static str) -> Query<'static, Postgres, PgArguments> {
        sqlx::query(sql).bind(self.consumer.id.as_str()).bind(self.consumer.effect_generation)
    }
}

impl PostgresStore {
    /// The inbox of a consumer whose handler gets `sqlx` transactions, up to `connections` at once.
    pub fn inbox(
        &self,
        consumer: Consumer,
        handler: Handler<Transaction<'static, Postgres>>,
        connections: u32,
        most_stored: u32,
    ) -> PostgresInbox {
        let pool = self.pool.for_handlers(connections);
        let permits = pool.borrowed().map(|_| Semaphore::new(connections as usize));
        let handler = PooledHandler { call: handler, pool, permits };
        self.inbox_with(consumer, Delivery::Handler(Arc::new(handler)), most_stored)
    }

    /// The inbox of a consumer that sends events to a webhook. It uses only this store's
    /// connections, and holds none while the webhook works. An event whose acceptance was not
    /// recorded, as after a crash, is sent again.
    pub fn webhook_inbox(
        &self,
        consumer: Consumer,
        webhook: Arc<dyn Webhook>,
        most_stored: u32,
    ) -> PostgresInbox {
        self.inbox_with(consumer, Delivery::Webhook(WebhookDelivery::new(webhook)), most_stored)
    }

    /// The inbox of a consumer whose events workers take from this database.
    pub fn worker_inbox(
        &self,
        consumer: Consumer,
        workers: WorkerDelivery,
        most_stored: u32,
    ) -> PostgresInbox {
        self.inbox_with(consumer, Delivery::Workers(Arc::new(workers)), most_stored)
    }

    fn inbox_with(
        &self,
        consumer: Consumer,
        delivery: Delivery,
        most_stored: u32,
    ) -> PostgresInbox {
        PostgresInbox {
            store: self.clone(),
            consumer,
            delivery,
            handler_timeout: HANDLER_TIMEOUT,
            drain_timeout: DRAIN_TIMEOUT,
            may_commit: Arc::new(|_| true),
            committing: Arc::default(),
            pending_holds: Arc::default(),
            most_stored: i64::from(most_stored),
            epoch: Arc::default(),
            is_paused: Arc::default(),
        }
    }
}
