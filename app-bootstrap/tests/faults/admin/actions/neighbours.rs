//! Processes that are started beside production: on a clone of its database, on another cluster or
//! for another service.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use crate::admin::application::{PAYLOAD, PLACED};
use crate::admin::database::Sql;
use crate::admin::kafka::Kafka;
use crate::admin::oracle;
use crate::admin::system::{PROFILE, Site, SystemUnderTest};
use crate::app::{Serving, eventually};
use crate::server::Server;
use std::sync::Arc;
use std::time::Duration;
use testkit::service::receiver::Receiver;

const STAGING: &str = "staging.toml";

/// A physical copy of the database, served with production's topic and a receiver of its own.
pub(super) struct Staging {
    pub(super) process: Serving,
    pub(super) receiver: Arc<Receiver>,
    url: String,
    sql: Sql,
    _server: Server,
}

impl Staging {
    pub(super) async fn start(system: &mut SystemUnderTest) -> Self {
        system.await_delivery().await;
        let backup = system.database.base_backup(&[]).await;
        let mut server = system.database.start_copy(backup).await;
        let url = testkit::postgres::url(&server.url().await, &system.database_name);
        let receiver = Receiver::start(Duration::ZERO);
        let site = Site { database: &url, receiver: Some(&receiver), ..system.site() };
        system.write_profile(STAGING, &site);
        Self { process: system.serve(STAGING), receiver, sql: Sql::to(&url), url, _server: server }
    }

    /// Appends an event that production must never see.
    async fn append(&self) {
        let append = format!("SELECT countersign.append('{PLACED}', 'staging', '{PAYLOAD}')");
        self.sql.execute(&append).await;
    }

    /// Waits until the copy is refused, or has taken a record from production.
    async fn await_refusal(&self, system: &SystemUnderTest) {
        tokio::select! {
            () = system.await_finding(&self.process, "DATABASE_COPY") => {}
            () = self.receiver.accepts(1) => panic!("the copy consumes production's records"),
        }
    }
}

/// Serves a clone with production's topic. It must be refused, and deliver nothing.
pub(super) async fn start_clone(system: &mut SystemUnderTest, _: usize) {
    let staging = Staging::start(system).await;
    staging.append().await;
    staging.await_refusal(system).await;
    system.await_delivery().await;
    assert!(staging.receiver.requests().is_empty());
    assert_eq!(staging.process.stop().await, Some(0));
}

/// Turns a clone into an independent outbox with a topic of its own, as the backup guide says. It
/// must be refused for as long as it has production's topic.
pub(super) async fn detach_clone(system: &mut SystemUnderTest, _: usize) {
    let mut staging = Staging::start(system).await;
    staging.await_refusal(system).await;
    system.run_audited(&format!("--profile {STAGING} outbox detach --approval CHG-1"));
    for webhook in &system.webhooks {
        system.run_audited(&format!("--profile {STAGING} subscriptions unpause {}", webhook.name));
    }

    eventually("the detached copy is refused production's topic", async || {
        let reasons = system.readiness(&staging.process)?["reasons"].to_string();
        reasons.contains("its topic belongs to the database").then_some(())
    })
    .await;
    system.await_delivery().await;
    assert!(staging.receiver.requests().is_empty());
    assert_eq!(staging.process.stop().await, Some(0));

    let topic = system.create_topic(system.partitions).await;
    let site = Site {
        database: &staging.url,
        receiver: Some(&staging.receiver),
        topic: &topic,
        ..system.site()
    };

    system.write_profile(STAGING, &site);
    system.publish_move(STAGING).await;
    staging.process = system.serve(STAGING);
    staging.append().await;

    eventually("the copy delivers its own event", async || {
        let requests = staging.receiver.requests();
        let mut aggregates = requests.iter().map(|request| &request.aggregate);
        aggregates.any(|name| name == "staging").then_some(())
    })
    .await;
    assert_eq!(system.kafka.written(&topic).await, 1, "inherited events were sent");
    assert_eq!(staging.process.stop().await, Some(0));
}

/// Starts a relay on production's database whose profile names another Kafka cluster.
pub(super) async fn start_stray_relay(system: &mut SystemUnderTest) -> (Serving, Kafka) {
    // `other-cluster-id` in Base64.
    const CLUSTER: &str = "b3RoZXItY2x1c3Rlci1pZA";
    let start = || Server::start("kafka", &["", "1", "", CLUSTER]);
    let mut brokers = system.other_cluster.get_or_insert_with(start).url().await;
    system.await_delivery().await;
    let site = Site { brokers: &brokers, has_subscriptions: false, ..system.site() };
    system.write_profile("stray.toml", &site);

    // The app points to the other cluster just long enough to create the topic there, with the most
    // partitions that `grow_topic` can give production's.
    std::mem::swap(&mut system.app.brokers, &mut brokers);
    let app = &system.app;
    app.create_topic(&app.topic, 6).await;
    std::mem::swap(&mut system.app.brokers, &mut brokers);
    (system.serve("stray.toml"), Kafka::at(&brokers))
}

/// The relay with the wrong cluster must be refused, and send nothing there.
pub(super) async fn serve_on_other_cluster(system: &mut SystemUnderTest, _: usize) {
    let (stray, other) = start_stray_relay(system).await;
    let assert_unused = async || assert_eq!(other.written(&system.app.topic).await, 0);
    eventually("the stray relay is refused", async || {
        assert_unused().await;
        let reasons = system.readiness(&stray)?["reasons"].to_string();
        reasons.contains("CLUSTER_CHANGED").then_some(())
    })
    .await;

    system.writers.commit(10).await;
    assert_unused().await;
    assert_eq!(stray.stop().await, Some(0));
}

/// Runs a second service's relay, with its own profile and destination, on the same database.
pub(super) async fn serve_other_destination(system: &mut SystemUnderTest, _: usize) {
    let (name, topic) = (system.unique_name("stock"), system.create_topic(1).await);
    let contract = format!("{}.item.counted", name.replace('-', ""));
    let (ours, theirs) = (system.app.path(), system.app.path().join(&name));
    std::fs::create_dir(&theirs).unwrap();
    for suffix in ["v1.toml", "v1.schema.json"] {
        let text =
            std::fs::read_to_string(ours.join(format!("messaging/contracts/{PLACED}.{suffix}")));
        let text = text.unwrap().replace("shop-events", &name);
        std::fs::write(theirs.join(format!("{contract}.{suffix}")), text).unwrap();
    }

    let profile = std::fs::read_to_string(ours.join(PROFILE)).unwrap();
    let (common, _) = profile.split_once("[destinations").unwrap();
    let profile =
        format!("{common}contracts = {name:?}\n[destinations.{name}]\ntopic = {topic:?}\n");
    std::fs::write(ours.join("stock.toml"), profile).unwrap();
    system.app.run(&["--profile", "stock.toml", "contracts", "publish"]);

    let neighbour = system.serve("stock.toml");
    eventually("the other service starts", async || system.readiness(&neighbour)).await;
    // The relays divide the outbox's partitions among themselves within a lease period, which these
    // commits let pass.
    system.writers.commit(30).await;

    let append = format!(
        "SELECT countersign.append('{contract}', 'item-' || n, '{PAYLOAD}') FROM generate_series(1, 20) AS n"
    );
    system.sql.execute(&append).await;
    eventually("the other service's events are in its topic", async || {
        (system.kafka.written(&topic).await >= 20).then_some(())
    })
    .await;
    oracle::settle(system).await;
    assert_eq!(neighbour.stop().await, Some(0));
}
