//! The Rust consumer as a `Component` of the outage tests, which must recover after a dependency
//! has stopped answering. It runs in the test's process, and inserts a row in `effect` for each
//! record. A `Site` is one test case's app, with a proxy in front of that dependency.

use super::pools;
use super::records::{self, Records};
use super::scenario::{Component, RECOVERY_LIMIT};
use super::site::{Dependency, Site};
use countersign_consumer::{
    Configuration, Connection, Consumer, Error, Mapping, Policy, Received, Registry, RegistryLogin,
    Transaction,
};
use serde_json::Value;
use sqlx::PgPool;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Fewer than the partitions, so that batches can use them all.
const HANDLER_CONNECTIONS: u8 = 4;

pub(super) struct RustConsumer {
    records: Records,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl RustConsumer {
    /// The default mode, which applies each partition's records in batches.
    pub(super) fn in_batches(site: &Site) -> Self {
        Self::start(site, |consumer| consumer)
    }

    /// The mode in which each key's records are handled independently of other keys.
    pub(super) fn by_key(site: &Site) -> Self {
        Self::start(site, |consumer| consumer.by_key(Policy::default()))
    }

    fn start(site: &Site, configure: fn(Consumer) -> Consumer) -> Self {
        let pool = PgPool::connect_lazy(&site.database).unwrap();
        let mut consumer = Consumer::new("revenue", &pool)
            .on_any(record_effect)
            .mapping(Mapping::default().id(records::ID))
            .connections(HANDLER_CONNECTIONS.into());
        if site.dependency == Dependency::Registry {
            let url = format!("http://{}", site.proxy.address);
            let login = || Ok(RegistryLogin::Basic("ada:sesame".into()));
            consumer = consumer.registry(Registry::new(&url, None).unwrap().with_login(login));
        }

        let brokers = Connection::plaintext(&[site.brokers.as_str()]);
        let configuration = Configuration::new(brokers, &site.app.topic);
        let consumer = configure(consumer).subscribe(configuration).unwrap();

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            consumer.run(async { drop(stopped.await) }).await.unwrap();
        });
        Self { records: Records::new(site), stop, task }
    }
}

impl Component for RustConsumer {
    const STOP_LIMIT: Duration = RECOVERY_LIMIT;

    async fn submit(&mut self, site: &Site) {
        self.records.send(site).await;
    }

    async fn has_caught_up(&mut self, site: &Site) -> bool {
        site.effects().await == self.records.sent
    }

    async fn assert_full_pools(&mut self, site: &Site) {
        // `assert_size` locks the tables of `public`, which the handler writes to, and calls `load`
        // until that many connections wait for them.
        let load = async || self.records.send(site).await;
        pools::assert_size(site, "public", HANDLER_CONNECTIONS.into(), load).await;
    }

    async fn stop(self) {
        drop(self.stop);
        self.task.await.unwrap();
    }
}

async fn record_effect(mut tx: Transaction, record: Received<Value>) -> Result<Transaction, Error> {
    sqlx::query("INSERT INTO effect VALUES ($1)")
        .bind(record.event.event_id.as_str())
        .execute(&mut *tx)
        .await?;
    Ok(tx)
}
