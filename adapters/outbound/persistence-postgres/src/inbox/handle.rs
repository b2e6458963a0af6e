//! One consumer's handle on the inbox tables, and its constructors.
//!
//! The *inbox* records which events a consumer has applied. It passes each new event either to a
//! *handler*, the application's function that shares its transaction, or to a *receiver*: a webhook
//! or worker processes. A record that cannot be applied is stored, to be retried or *held* for an
//! operator.

use super::holds::Owner;
use super::webhook::WebhookDelivery;
use crate::PostgresStore;
use crate::connection::Pool;
use application_core::inbox::pending_holds::PendingHolds;
use application_core::inbox::ports::{Consumer, DatabaseEpoch, Handler, Received, Receiver};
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
    /// Separate from the store's pool, because a handler may be slow.
    pub(super) pool: Arc<Pool>,
    /// Limits how many connections are taken from an application's pool.
    pub(super) permits: Option<Arc<Semaphore>>,
    pub(super) consumer: Consumer,
    pub(super) handler: Handler<Transaction<'static, Postgres>>,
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
    /// Takes the place of the handler and its pool.
    pub(super) webhook_delivery: Option<Arc<WebhookDelivery>>,
    /// The limit of held, retrying and blocked records per partition.
    pub(super) most_stored: i64,
    /// The epoch in which the consumer resumed its partitions. A restart, failover or restore
    /// changes it, and writes are then rejected.
    pub(super) epoch: Arc<Mutex<Option<DatabaseEpoch>>>,
    /// Whether the subscription was paused when its state was last read.
    pub(super) is_paused: Arc<AtomicBool>,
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
        match self.webhook_delivery {
            Some(_) => self.handler_timeout,
            None => self.handler_timeout + self.batch_time(),
        }
    }

    /// The contracts that its workers must handle, if it has workers.
    pub(super) fn worker_contracts(&self) -> Option<&[String]> {
        match &self.webhook_delivery.as_ref()?.receiver {
            Receiver::Workers(workers) => Some(workers.contracts()),
            Receiver::Webhook(_) => None,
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
        let pool = Arc::new(self.pool.for_handlers(connections));
        let permits = Arc::new(Semaphore::new(connections as usize));

        PostgresInbox {
            store: self.clone(),
            permits: pool.borrowed().map(|_| permits),
            pool,
            consumer,
            handler,
            handler_timeout: HANDLER_TIMEOUT,
            drain_timeout: DRAIN_TIMEOUT,
            may_commit: Arc::new(|_| true),
            committing: Arc::default(),
            pending_holds: Arc::default(),
            webhook_delivery: None,
            most_stored: i64::from(most_stored),
            epoch: Arc::default(),
            is_paused: Arc::default(),
        }
    }

    /// The inbox of a consumer that sends events to a webhook. It uses only this store's
    /// connections, and holds none while the webhook works. An event whose acceptance was not
    /// recorded, as after a crash, is sent again.
    pub fn receiver_inbox(
        &self,
        consumer: Consumer,
        receiver: Receiver,
        most_stored: u32,
    ) -> PostgresInbox {
        let unused: Handler<_> =
            Arc::new(|_, _| Box::pin(async { Err("this inbox has no handler".into()) }));
        PostgresInbox {
            webhook_delivery: Some(WebhookDelivery::new(receiver)),
            ..self.inbox(consumer, unused, 1, most_stored)
        }
    }
}
