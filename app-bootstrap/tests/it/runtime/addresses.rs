//! A running `serve` follows a changed address or credential in its profile (`countersign.toml`),
//! even if the old one no longer works.
//!
//! `app.append(0..5)` appends one event to each of the aggregates `order-0` to `order-4`.
//! `receiver.accepts(n)` waits for `n` events in total. `seen_by` makes a change, and waits until
//! the relay logs the text once more.

use super::reload::write_secret;
use crate::app::{PARTITIONS, TestApp, environment, eventually, seen_by};
use crate::receiver::Receiver;
use crate::runtime::dev::execute;
use crate::tcp_proxy::TcpProxy;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use testkit::server::Server;
use testkit::service::billing::{audit_details, await_row_count, run_audited};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpListener;

const SIGNING_SECRET: &str = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_the_brokers_to_a_new_address_but_not_to_another_cluster() {
    // One broker, with two more listeners that can be cut off.
    let [port, first, second, controller, unused] = testkit::ports::reserve();
    let (mut old, new) =
        (TcpProxy::to(loopback(first)).await, TcpProxy::to(loopback(second)).await);
    let settings = format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
         listeners=ADMIN://127.0.0.1:{port},OLD://127.0.0.1:{first},NEW://127.0.0.1:{second},\
         CONTROLLER://127.0.0.1:{controller}\n\
         advertised.listeners=ADMIN://127.0.0.1:{port},OLD://{},NEW://{}\n\
         controller.listener.names=CONTROLLER\ninter.broker.listener.name=ADMIN\n\
         listener.security.protocol.map=ADMIN:PLAINTEXT,OLD:PLAINTEXT,NEW:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         log.dirs=data\noffsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n\
         group.initial.rebalance.delay.ms=0\nlog.cleaner.enable=false\n",
        old.address, new.address
    );
    let cluster_id = "b3RoZXItY2x1c3Rlci1pZA";
    let mut server = Server::kafka_cluster(port, &settings, cluster_id);

    let (mut app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    let other_cluster = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    app.brokers = server.url().await;
    app.create_topic(&app.topic, PARTITIONS).await;

    let (old_address, new_address) = (old.address.to_string(), new.address.to_string());
    app.edit(&other_cluster, &old_address);
    receiver.subscribe(&app, "billing", "");
    let relay = app.serve_fast();
    app.append(0..5).await;
    receiver.accepts(5).await;

    // A mistyped address does not replace a working one.
    let mistyped = loopback(unused).to_string();
    app.edit(&old_address, &mistyped);
    relay.logged("stay in use: kafka.brokers").await;
    app.append(5..10).await;
    receiver.accepts(10).await;

    // Neither does another cluster, also not once the current one is unavailable.
    app.edit(&mistyped, &other_cluster);
    relay.logged("outbox accept-cluster shop-events").await;
    old.cut().await;
    relay.logged("BROKER_UNAVAILABLE").await;
    seen_by([&relay], "outbox accept-cluster", || relay.signal("-HUP")).await;
    app.append(10..15).await;

    app.edit(&other_cluster, &new_address);
    receiver.accepts(15).await;
    receiver.assert_each_once_in_order();
    assert!(audit_details(&app, "change_cluster").await.is_empty());

    // An operator accepts the other cluster, which then gets the next five events.
    let refused = audit_details(&app, "refuse_cluster").await;
    assert_eq!(refused.len(), 1);

    let cluster = refused[0]["clusterId"].as_str().unwrap();
    let accept = format!("outbox accept-cluster shop-events --cluster-id={cluster}");
    seen_by([&relay], "secrets reloaded", || {
        app.edit(&new_address, &other_cluster);
        run_audited(&app, &accept);
    })
    .await;

    app.append(15..20).await;
    app.brokers = other_cluster;
    assert_eq!(app.records(5).await.len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn starts_relaying_once_a_wrong_broker_address_is_corrected() {
    let app = TestApp::ready().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    let [unused_port] = testkit::ports::reserve();
    let wrong = loopback(unused_port).to_string();
    app.edit(&app.brokers, &wrong);
    let relay = app.serve_fast();
    app.append(0..5).await;
    relay.logged("relay started").await;
    app.edit(&wrong, &app.brokers);
    receiver.accepts(5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_a_receiver_while_another_subscription_and_the_profile_are_broken() {
    let app = TestApp::ready().await;
    let [old, replacement, moved, other] = [(); 4].map(|()| Receiver::start(Duration::ZERO));
    let mut proxy = TcpProxy::to(old.address).await;
    let headers = write_secret(&app, "headers", "X-Team: archive");
    other.subscribe(&app, "archive", &format!("headers = '{headers}'"));
    old.subscribe(&app, "billing", "");
    app.edit(&old.address.to_string(), &proxy.address.to_string());
    app.edit(SIGNING_SECRET, &write_secret(&app, "signing", SIGNING_SECRET));

    let relay = app.serve_fast();
    app.append(0..10).await;
    old.accepts(10).await;

    // A new server has the address, and the old one keeps its connections open.
    old.answer(|_, _| "503 Service Unavailable");
    proxy.redirect(replacement.address);
    app.append(10..20).await;
    replacement.accepts(10).await;

    // Twenty events for each of the two subscriptions.
    await_row_count(&app, "inbox_consumption", 40).await;

    // Break a secret of `archive`, and then move `billing` to a new URL.
    std::fs::remove_file(app.path().join("headers")).unwrap();
    relay.logged("subscriptions.archive.headers").await;
    proxy.cut().await;
    app.append(20..30).await;
    app.edit(&proxy.address.to_string(), &moved.address.to_string());
    moved.accepts(10).await;
    other.accepts(30).await;

    // Secret files still reload while the profile is invalid.
    app.edit("[kafka]", "[kafka]\nunknown = 1");
    relay.logged("kafka.unknown").await;
    write_secret(&app, "headers", "X-Team: storage");
    relay.logged("secrets reloaded").await;

    let mut numbers = 30..;
    eventually("the new header is sent", async || {
        app.append(numbers.by_ref().take(1)).await;
        let requests = other.requests();
        requests.last()?.head.contains("x-team: storage").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_kafka_connect_and_the_operators_database() {
    let app = TestApp::ready().await;

    // Create the operators' user, and register a CDC connector, which makes the relay poll Kafka
    // Connect. Plain listeners stand in for Connect.
    let user = format!("operator_{}", app.topic);
    let setup = format!(
        "CREATE ROLE {user} LOGIN PASSWORD 'first' IN ROLE countersign_operator;
         INSERT INTO countersign.outbox_cdc_connector (name, role, config, allow_ordered, allow_unvalidated)
         VALUES ('shadow', 'shadow', '{{}}', false, false)"
    );
    execute(&app, &setup).await.unwrap();

    let url = |password| testkit::postgres::with_login(&app.url, &user, password);
    let old = TcpListener::bind(loopback(0)).await.unwrap();
    let old_address = old.local_addr().unwrap().to_string();
    let tables = format!(
        "[cdc]\nconnect-url = 'http://{old_address}'\nconnect-auth = '{}'\n\
         [operators]\nlisten = '127.0.0.1:0'\ndatabase = '{}'\n[kafka]",
        write_secret(&app, "connect", "ada:first"),
        write_secret(&app, "operators", &url("first"))
    );
    app.edit("[kafka]", &tables);

    let _relay = app.serve_fast();

    // The relay polls Kafka Connect as `ada:first`, and later as `ada:second`, both in Base64.
    assert_eq!(authorization(&old).await, "Basic YWRhOmZpcnN0");
    await_row_count(&app, "outbox_audit WHERE act = 'use_profile'", 1).await;

    let revoke = format!(
        "ALTER ROLE {user} PASSWORD 'second'; COMMIT;
         SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = '{user}'"
    );
    execute(&app, &revoke).await.unwrap();
    write_secret(&app, "operators", &url("second"));

    // The reload is audited through the operators' user, so this row shows that its new password
    // is in use.
    await_row_count(&app, "outbox_audit WHERE act = 'renew_secrets'", 1).await;

    let new = TcpListener::bind(loopback(0)).await.unwrap();
    drop(old);
    write_secret(&app, "connect", "ada:second");
    app.edit(&old_address, &new.local_addr().unwrap().to_string());
    assert_eq!(authorization(&new).await, "Basic YWRhOnNlY29uZA==");
}

/// The `Authorization` header of the next request.
async fn authorization(listener: &TcpListener) -> String {
    let read = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        loop {
            let line = lines.next_line().await.unwrap().unwrap();
            if let Some(value) = line.strip_prefix("authorization: ") {
                return value.to_owned();
            }
        }
    };
    tokio::time::timeout(crate::app::LIMIT, read).await.unwrap()
}
