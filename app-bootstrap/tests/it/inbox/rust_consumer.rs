//! A Rust consumer named `revenue` that runs in the test's process and applies its partitions in
//! batches.

use crate::app::{TestApp, eventually};
use countersign::{Contract, Event};
use countersign_consumer::{Configuration, Connection, Consumer, ConsumerStatus, Received};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub(super) struct Revenue {
    pub(super) status: Arc<ConsumerStatus>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

#[derive(Serialize, Deserialize)]
struct OrderPlaced {}

impl Event for OrderPlaced {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new("shop.order.placed", 1, "{}");
        &CONTRACT
    }
}

/// Reads an app's topic, in a group with the topic's name.
pub(crate) fn configuration(app: &TestApp) -> Configuration {
    let brokers = Connection::plaintext(&[app.brokers.as_str()]);
    let mut configuration = Configuration::new(brokers, &app.topic);
    configuration.group = Some(app.topic.clone());

    // A failed event is not attempted again.
    configuration.tries.most = 1;
    configuration
}

impl Revenue {
    /// Uses the app's database. The handler fails on events whose id starts with `bad`.
    pub(super) fn start(app: &TestApp, configuration: Configuration) -> Self {
        let pool = PgPool::connect_lazy(&app.url).unwrap();
        let consumer = Consumer::new("revenue", &pool)
            .on(|tx, order: Received<OrderPlaced>| async move {
                if order.event.event_id.as_str().starts_with("bad") {
                    Err("rejected".into())
                } else {
                    Ok(tx)
                }
            })
            .subscribe(configuration)
            .unwrap();
        let status = consumer.status();
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            consumer.run(async { drop(stopped.await) }).await.unwrap();
        });
        Self { status, stop, task }
    }

    /// Waits until it has applied this many events since its start, and asserts that there are no
    /// more.
    pub(super) async fn await_applied(&self, events: u64) {
        eventually(&format!("{events} events are applied"), async || {
            (self.status.progress().applied >= events).then_some(())
        })
        .await;
        assert_eq!(self.status.progress().applied, events);
    }

    pub(super) async fn await_all_partitions(&self) {
        let all: Vec<_> = (0..crate::app::PARTITIONS).collect();
        eventually("it owns every partition", async || {
            (self.status.partitions() == all).then_some(())
        })
        .await;
    }

    /// Waits until the consumer refuses to run because its database looks like a copy of another.
    pub(super) async fn await_refusal(&self) {
        eventually("it is refused as a copy", async || {
            let incidents = self.status.topic_incidents();
            (incidents.first()?.code == "DATABASE_COPY").then_some(())
        })
        .await;
        assert!(self.status.stall_reasons()[0].contains("countersign outbox detach"));
        assert!(self.status.partitions().is_empty());
    }

    pub(super) async fn stop(self) {
        drop(self.stop);
        self.task.await.unwrap();
    }
}
