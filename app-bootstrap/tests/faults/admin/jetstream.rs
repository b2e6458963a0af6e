//! Every committed event must end up in its JetStream stream, in order, after the relay is killed,
//! the stream is purged, recreated or restored, and the database is restored. A seed shuffles these
//! actions.
//!
//! Invariant: the operator repairs only what reconciliation reports, and a loss that was not caused
//! must not be reported.

use crate::Random;
use crate::app::{Serving, eventually};
use serde_json::Value;
use sqlx::{Connection as _, Executor as _};
use std::collections::BTreeSet;
use testkit::postgres::{execute, server};
use testkit::service::jetstream::JetStreamApp;

const AGGREGATES: u32 = 7;
/// The number of events that one call of `append` commits.
const BURST: u32 = 40;
/// The bursts that follow a restore of the stream. Two make it longer than it was before.
const NO_LATER_BURSTS: u32 = 0;
const BURSTS_UNDER_LOAD: u32 = 2;

#[derive(Debug, Clone, Copy)]
enum Action {
    KillRelay,
    PurgeStream,
    RecreateStream,
    RestoreDatabase,
    RestoreStream,
    RestoreStreamUnderLoad,
    Republish,
}

struct JetStreamSystem {
    relay: Option<Serving>,
    shop: JetStreamApp,
    appended: u32,
    /// The ids of the events whose commit has survived.
    committed: BTreeSet<String>,
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_every_event_on_jetstream() {
    use Action::{
        KillRelay, PurgeStream, RecreateStream, Republish, RestoreDatabase, RestoreStream,
        RestoreStreamUnderLoad,
    };
    let nodes = 1;
    let shop = JetStreamApp::ready(nodes).await;

    // A short lease lets a new relay take over soon after one is killed.
    shop.app.edit("[nats]", "relay.lease = '2s'\n[nats]");

    let mut system = JetStreamSystem {
        relay: Some(shop.app.serve_fast()),
        shop,
        appended: 0,
        committed: BTreeSet::new(),
    };
    system.append().await;
    system.settle().await;

    let mut random = Random(crate::RunSettings::from_environment().seed);
    for action in random.shuffled([
        KillRelay,
        PurgeStream,
        RecreateStream,
        RestoreDatabase,
        RestoreStream,
        RestoreStreamUnderLoad,
        Republish,
    ]) {
        println!("{action:?}");
        match action {
            KillRelay => system.kill_relay().await,
            PurgeStream => system.purge_stream().await,
            RecreateStream => system.recreate_stream().await,
            RestoreDatabase => system.restore_database().await,
            RestoreStream => system.restore_stream(NO_LATER_BURSTS).await,
            RestoreStreamUnderLoad => system.restore_stream(BURSTS_UNDER_LOAD).await,
            Republish => system.republish().await,
        }

        system.append().await;
        system.settle().await;
    }
}

impl JetStreamSystem {
    /// Commits the next [`BURST`] events, whose ids are `e-1`, `e-2` and so on.
    async fn append(&mut self) {
        let numbers = self.appended + 1..=self.appended + BURST;
        self.committed.extend(numbers.clone().map(|n| format!("e-{n}")));
        self.shop.append(numbers, AGGREGATES).await;
        self.appended += BURST;
    }

    async fn kill_relay(&mut self) {
        self.append().await;
        self.relay.take().unwrap().kill();
        self.relay = Some(self.shop.app.serve_fast());
    }

    async fn purge_stream(&mut self) {
        self.shop.stream().call("PURGE", serde_json::json!({}));
        self.wait_for_account("missing", self.committed.len()).await;
        self.shop.run_audited("reconciliation repair --out-of-order");
    }

    async fn recreate_stream(&mut self) {
        self.shop.stream().delete();
        self.shop.create_stream();
        self.wait_for_account("missing", self.committed.len()).await;
        self.shop.run_audited("reconciliation repair --out-of-order");
    }

    /// The stream loses a burst, and gets `later_bursts` more before reconciliation can see that it
    /// has become shorter.
    async fn restore_stream(&mut self, later_bursts: u32) {
        let created = self.shop.stream().info()["created"].take();
        self.shop.nats.back_up();
        self.append().await;
        self.settle().await;
        let mut blocker = self.shop.app.connect().await;

        // This lock keeps the reconciliation job from running.
        let block = "SELECT pg_advisory_lock('countersign.outbox_account'::regclass::oid::integer, hashtext('shop-events'))";
        blocker.execute(block).await.unwrap();
        self.shop.nats.restore();
        assert_eq!(self.shop.stream().info()["created"], created);

        for _ in 0..later_bursts {
            self.append().await;
        }

        self.shop.wait_until_delivered().await;
        blocker.close().await.unwrap();
        self.wait_for_account("missing", BURST as usize).await;
        self.shop.run_audited("reconciliation repair --out-of-order");
    }

    /// The restore loses events that are already in the stream.
    async fn restore_database(&mut self) {
        let (name, committed) = (self.shop.app.topic.clone(), self.committed.clone());
        self.while_stopped(&[format!("CREATE DATABASE {name}_backup TEMPLATE {name}")]).await;
        self.append().await;
        self.shop.wait_until_delivered().await;
        self.while_stopped(&[
            format!("DROP DATABASE {name} WITH (FORCE)"),
            format!("ALTER DATABASE {name}_backup RENAME TO {name}"),
        ])
        .await;

        // The restored database looks like a copy, which no relay serves until it is claimed.
        self.shop.run_audited("outbox claim --approval CHG-1");
        self.committed = committed;
        self.wait_for_account("unexplained", BURST as usize).await;
        (self.shop).run_audited("reconciliation acknowledge --kind UNEXPLAINED");
    }

    async fn republish(&mut self) {
        let copies = || {
            let ids = self.shop.stream().event_ids();
            ids.iter().filter(|id| *id == "e-1").count()
        };
        let before = copies();
        (self.shop).run_audited("events republish --aggregate order-1 --no-input");
        eventually("the event is in the stream again", async || (copies() > before).then_some(()))
            .await;
    }

    /// Stops the relay, runs the statements outside its database, and starts a new relay.
    async fn while_stopped(&mut self, statements: &[String]) {
        assert_eq!(self.relay.take().unwrap().stop().await, Some(0));
        for statement in statements {
            execute(&server(), statement).await;
        }
        self.relay = Some(self.shop.app.serve_fast());
    }

    /// Reconciliation's comparison of the outbox with the stream. It counts the events that are
    /// `missing` from the stream, and the `unexplained` messages that have no event.
    fn account(&self) -> Value {
        self.shop.query("reconciliation status")["accounts"][0].take()
    }

    async fn wait_for_account(&self, count: &str, expected: usize) {
        eventually(&format!("reconciliation reports {expected} {count}"), async || {
            (self.account()[count] == expected).then_some(())
        })
        .await;
    }

    /// Waits until the product reports no problem, and checks the stream itself.
    async fn settle(&self) {
        self.shop.wait_until_delivered().await;
        // The relay must have recorded the stream's identity, to notice when it is recreated.
        (self.shop).wait_for("EXISTS (SELECT FROM countersign.outbox_topic)").await;
        eventually("every event is accounted for", async || {
            let account = self.account();
            (account["state"] == "CHECKED" && account["inTransit"] == 0).then_some(())
        })
        .await;
        let stored = BTreeSet::from_iter(self.shop.stream().event_ids());
        assert_eq!(&self.committed - &stored, BTreeSet::new());
        self.shop.assert_ordered();
    }
}
