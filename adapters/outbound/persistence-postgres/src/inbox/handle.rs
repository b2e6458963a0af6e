//! One consumer's handle on the inbox tables, and its constructors.

use super::endpoint::Forwarder;
use crate::PostgresStore;
use crate::connection::Pool;
use application_core::inbox::ports::{Consumer, DatabaseEpoch, Endpoint, Handler};
use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{Postgres, Transaction};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);

/// One consumer's inbox.
#[derive(Clone)]
pub struct PostgresInbox {
    pub(super) store: PostgresStore,
    /// Separate from the store's pool, because a handler may be slow.
    pub(super) pool: Arc<Pool>,
    pub(super) consumer: Consumer,
    pub(super) handler: Handler<Transaction<'static, Postgres>>,
    /// The time limit of each call of the handler.
    pub(super) handler_timeout: Duration,
    /// Takes the place of the handler and its pool.
    pub(super) forwarder: Option<Arc<Forwarder>>,
    pub(super) most_stored: i64,
    /// The epoch in which the consumer resumed its partitions. Writes in any other epoch are rejected.
    pub(super) epoch: Arc<Mutex<Option<DatabaseEpoch>>>,
}

impl PostgresInbox {
    /// The default limit of stored records per partition.
    pub const MOST_STORED: u32 = 10_000;

    /// Shortens the handler's time limit, for tests.
    #[doc(hidden)]
    #[must_use]
    pub fn with_handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = timeout;
        self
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
        sqlx::query(sql)
            .bind(self.consumer.id.as_str())
            .bind(self.consumer.effect_generation)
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
        PostgresInbox {
            store: self.clone(),
            pool,
            consumer,
            handler,
            handler_timeout: HANDLER_TIMEOUT,
            forwarder: None,
            most_stored: i64::from(most_stored),
            epoch: Arc::default(),
        }
    }

    /// The inbox of a consumer that sends events to an endpoint. It uses only this store's connections, and holds none
    /// while the endpoint works. An event whose acceptance was not recorded, as after a crash, is sent again.
    pub fn forwarding_inbox(
        &self,
        consumer: Consumer,
        endpoint: Arc<dyn Endpoint>,
        most_stored: u32,
    ) -> PostgresInbox {
        let unused: Handler<_> =
            Arc::new(|_, _| Box::pin(async { Err("this inbox has no handler".into()) }));
        PostgresInbox {
            forwarder: Some(Forwarder::new(endpoint)),
            ..self.inbox(consumer, unused, 1, most_stored)
        }
    }
}
