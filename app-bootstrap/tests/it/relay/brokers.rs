//! Brokers that disappear, move or respond like Kafka-compatible services. A relay and a
//! subscription recover automatically.
//!
//! `gateway.edit(|_, _| {})` ends a fault, by leaving the broker's responses unchanged again.

use crate::app::{PARTITIONS, Serving, TestApp, eventually, seen_by};
use crate::receiver::Receiver;
use crate::status::await_status_problems;
use crate::tcp_proxy::TcpProxy;
use crate::wire::alter_topic;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use testkit::kafka::gateway::{Gateway, PRODUCE, find};
use testkit::kafka::topic::Topic;
use testkit::server::Server;
use testkit::service::billing::audit_details;
use testkit::wait::pass;
use tokio::net::TcpListener;

/// A profile that lists one broker, whose metadata names another address as the leader.
struct Cluster {
    app: TestApp,
    /// Forwards to the real broker, and can edit its responses.
    gateway: Arc<Gateway>,
    /// The route to the gateway that the profile lists.
    listed: TcpProxy,
    /// The route to the gateway that the metadata advertises.
    leader: TcpProxy,
    receiver: Arc<Receiver>,
    /// The number of events so far, all of which the receiver must get.
    delivered: u32,
}

impl Cluster {
    /// Returns once an event has arrived.
    async fn serve() -> (Self, Serving) {
        let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
        receiver.subscribe(&app, "billing", "");
        let gateway = Gateway::to(&app.brokers).await;
        let (listed, leader) =
            (TcpProxy::to(gateway.address).await, TcpProxy::to(gateway.address).await);
        gateway.advertise(leader.address);
        app.edit(&app.brokers, &listed.address.to_string());

        let serving = app.serve_fast();
        let mut cluster = Self { app, gateway, listed, leader, receiver, delivered: 0 };
        cluster.assert_delivers().await;
        (cluster, serving)
    }

    /// Advertises a new address, and leaves the old proxy as it is.
    async fn move_leader(&mut self) {
        self.leader = TcpProxy::to(self.gateway.address).await;
        self.gateway.advertise(self.leader.address);
    }

    /// Appends one more event, and waits until the receiver has every event.
    async fn assert_delivers(&mut self) {
        self.app.append(self.delivered..=self.delivered).await;
        self.delivered += 1;
        self.receiver.accepts(self.delivered as usize).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_after_a_network_outage_although_the_listed_broker_is_gone() {
    let (mut cluster, serving) = Cluster::serve().await;
    cluster.listed.cut().await;
    cluster.assert_delivers().await;
    cluster.leader.cut().await;
    serving.logged("BROKER_UNAVAILABLE").await;
    cluster.leader.restore().await;
    cluster.assert_delivers().await;
    await_status_problems(&cluster.app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_clients_connect_although_the_listed_broker_is_gone() {
    let (mut cluster, serving) = Cluster::serve().await;
    cluster.listed.cut().await;
    // A reload replaces every client.
    seen_by([&serving], "secrets reloaded", || serving.signal("-HUP")).await;
    cluster.assert_delivers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_the_listed_address_once_every_broker_is_replaced() {
    let (mut cluster, _serving) = Cluster::serve().await;
    let replacement = TcpProxy::to(cluster.gateway.address).await;
    cluster.gateway.advertise(replacement.address);
    // Before a client can learn of the replacement from the old broker.
    cluster.leader.cut().await;
    cluster.assert_delivers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejoins_the_group_after_the_broker_restarts_at_a_new_address() {
    let (mut cluster, serving) = Cluster::serve().await;
    cluster.listed.cut().await;
    cluster.leader.cut().await;
    serving.logged("BROKER_UNAVAILABLE").await;
    cluster.move_leader().await;
    cluster.listed.restore().await;
    cluster.assert_delivers().await;
    // A member that cannot reach its coordinator keeps fetching until its session times out.
    pass(Duration::from_secs(12)).await;
    cluster.assert_delivers().await;
}

/// A broker of another cluster, with a topic of the same name, takes over the leader's address. The
/// relay must not switch to it, so the 20 events from that period still arrive once the real
/// cluster returns.
#[tokio::test(flavor = "multi_thread")]
async fn ignores_another_cluster_at_the_advertised_address() {
    let mut other = Server::other_kafka();
    let (mut cluster, _serving) = Cluster::serve().await;
    let other = other.url().await;
    Topic::new(&other, &cluster.app.topic).create(PARTITIONS, &[]).await;
    let impostor = Gateway::to(&other).await;
    impostor.advertise(cluster.leader.address);

    cluster.listed.cut().await;
    cluster.leader.cut().await;
    cluster.leader.restore_to(impostor.address).await;
    cluster.app.append(100..120).await;
    cluster.delivered += 20;

    // Give the clients time to reconnect, and to meet the other cluster.
    pass(Duration::from_secs(13)).await;
    assert_eq!(audit_details(&cluster.app, "change_cluster").await.len(), 0);

    cluster.move_leader().await;
    cluster.listed.restore().await;
    cluster.assert_delivers().await;
    await_status_problems(&cluster.app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn survives_metadata_that_requires_a_rebootstrap() {
    let (mut cluster, serving) = Cluster::serve().await;
    cluster.gateway.require_rebootstrap();
    serving.logged("RebootstrapRequired").await;
    pass(Duration::from_secs(3)).await;
    cluster.gateway.edit(|_, _| {});
    cluster.assert_delivers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_after_metadata_without_brokers() {
    let (mut cluster, _serving) = Cluster::serve().await;
    cluster.gateway.hide_brokers();
    // Every client refreshes its metadata in this time.
    pass(Duration::from_secs(4)).await;
    cluster.gateway.edit(|_, _| {});
    cluster.assert_delivers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backs_off_from_brokers_that_close_every_connection() {
    let (mut cluster, serving) = Cluster::serve().await;
    let (closer, connections) = start_closing_server().await;
    for proxy in [&mut cluster.listed, &mut cluster.leader] {
        proxy.cut().await;
        proxy.restore_to(closer).await;
    }

    serving.logged("BROKER_UNAVAILABLE").await;
    pass(Duration::from_secs(2)).await;
    let (before, start) = (connections.load(Ordering::Relaxed), Instant::now());
    pass(Duration::from_secs(4)).await;
    let attempts = connections.load(Ordering::Relaxed) - before;
    let rate = attempts as f64 / start.elapsed().as_secs_f64();

    // librdkafka names each client's main thread.
    let threads = std::fs::read_dir(format!("/proc/{}/task", serving.id())).unwrap();
    let names = threads.filter_map(|thread| std::fs::read(thread.ok()?.path().join("comm")).ok());
    let clients = names.filter(|name| name == b"rdk:main\n").count();
    println!("{rate:.1} connections a second from {clients} clients");

    // A client has two addresses, and makes its first few attempts at each in quick succession.
    // The limit is six attempts a second for each client. Without backoff, it makes 20.
    assert!(rate > 0.0 && rate < 6.0 * clients as f64, "{rate}, {clients}");

    for proxy in [&cluster.listed, &cluster.leader] {
        proxy.redirect(cluster.gateway.address);
    }
    cluster.assert_delivers().await;
}

/// A server that closes each connection at once, and the number of those.
async fn start_closing_server() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (address, count) = (listener.local_addr().unwrap(), Arc::<AtomicUsize>::default());
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    (address, count)
}

/// The gateway answers every produce request with `POLICY_VIOLATION`. While the topic's settings
/// are correct, the relay reports throttling by a quota. It names the topic's settings only once
/// one of them is wrong.
#[tokio::test(flavor = "multi_thread")]
async fn a_policy_violation_blames_the_topic_only_if_it_differs() {
    const POLICY_VIOLATION: i16 = 44;
    let (mut cluster, serving) = Cluster::serve().await;
    let topic = cluster.app.topic.clone();
    cluster.gateway.edit(move |key, response| {
        if key == PRODUCE {
            // The error code follows the name, the partition count (1 byte) and an index (4).
            let error = find(response, topic.as_bytes()).unwrap() + topic.len() + 5;
            response[error..][..2].copy_from_slice(&POLICY_VIOLATION.to_be_bytes());
        }
    });
    cluster.app.append(100..101).await;
    cluster.delivered += 1;

    let warnings = eventually("the relay reports the rejection", async || {
        Some(serving.warnings()).filter(|text| !text.is_empty())
    })
    .await;
    for part in ["THROTTLED", "POLICY_VIOLATION", "quota"] {
        assert!(warnings.contains(part), "{warnings}");
    }
    assert!(!serving.log().contains("DESTINATION_CHANGED"));

    alter_topic(&cluster.app, &[("max.message.bytes", "300")]).await;
    serving.logged("max.message.bytes is 300").await;
    alter_topic(&cluster.app, &[]).await;
    cluster.gateway.edit(|_, _| {});
    cluster.assert_delivers().await;
}
