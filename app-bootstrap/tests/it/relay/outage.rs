//! The relay reports database, broker and topic outages promptly, and recovers automatically.
//!
//! `STORE_AWAY` is the code for an unavailable database. A relay's descriptor is its entry in
//! `countersign describe`. `app.append(0..5)` appends one event to each of the aggregates `order-0`
//! to `order-4`.

use crate::EXIT_UNHEALTHY;
use crate::app::{LIMIT, PARTITIONS, Serving, TestApp, eventually};
use crate::tcp_proxy::TcpProxy;
use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use testkit::server::Server;

/// A test application whose relay reaches the database through a proxy.
async fn app_with_database_proxy() -> (TestApp, TcpProxy) {
    let app = TestApp::ready().await;
    let (_, host_and_database) = app.url.rsplit_once('@').unwrap();
    let (address, _) = host_and_database.split_once('/').unwrap();
    let proxy = TcpProxy::to(address.parse().unwrap()).await;
    let url = app.url.replace(address, &proxy.address.to_string());
    app.edit("secret://env/DATABASE_URL", &url);
    (app, proxy)
}

/// Waits until the only relay has this runtime state, and returns its descriptor.
async fn await_state(app: &TestApp, state: &str) -> serde_json::Value {
    eventually(state, async || {
        let first = app.described().first().cloned();
        first.filter(|entry| entry["runtimeState"] == state)
    })
    .await
}

/// The connections stay open but get no response. TCP alone would take about 15 minutes to notice.
#[tokio::test(flavor = "multi_thread")]
async fn reports_an_unresponsive_database_and_recovers() {
    let (app, proxy) = app_with_database_proxy().await;
    let relay = app.serve();
    app.append(0..5).await;
    app.records(5).await;

    proxy.start_silence();
    let silent = Instant::now();
    app.append(5..15).await;
    let described = await_state(&app, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "STORE_AWAY");

    // A transaction times out after ten seconds.
    let delay = silent.elapsed();
    assert!(delay < Duration::from_secs(25), "reported only after {delay:?}");

    proxy.end_silence();
    assert_eq!(app.records(15).await.len(), 15);
    await_state(&app, "ACTIVE_READY").await;
    relay.logged("database: warning cleared after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_an_unavailable_database_and_recovers() {
    let (app, mut proxy) = app_with_database_proxy().await;
    // The database is already unavailable at startup.
    proxy.cut().await;
    let relay = app.serve_fast();
    relay.logged("STORE_AWAY").await;
    assert_eq!(app.described()[0]["runtimeState"], "STARTING");

    proxy.restore().await;
    await_state(&app, "ACTIVE_READY").await;
    let first_outage_warnings = relay.warnings().lines().count();

    proxy.cut().await;
    let described = await_state(&app, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "STORE_AWAY");
    assert_eq!(app.output(&["describe"]).status.code(), Some(EXIT_UNHEALTHY));

    eventually("the second outage is logged", async || {
        (relay.warnings().lines().count() > first_outage_warnings).then_some(())
    })
    .await;
    app.append(0..10).await;
    proxy.restore().await;
    assert_eq!(app.records(10).await.len(), 10);

    await_state(&app, "ACTIVE_READY").await;
    relay.logged("database: warning cleared after").await;
    // An outage logs each of its causes once, however often the relay retries.
    let warnings = relay.warnings();
    let causes: Vec<_> = (warnings.lines())
        .map(|line| line.split_once("WARN").map_or(line, |(_time, text)| text))
        .collect();
    for outage in [&causes[..first_outage_warnings], &causes[first_outage_warnings..]] {
        let distinct: std::collections::BTreeSet<_> = outage.iter().collect();
        assert_eq!(distinct.len(), outage.len(), "{warnings}");
    }

    let all_outages = causes.iter().all(|line| line.contains("STORE_AWAY"));
    assert!(all_outages, "{warnings}");
}

/// A broker of the test's own.
struct Broker {
    port: u16,
    /// A proxy to a second listener, so that a test can cut off only some clients.
    far: TcpProxy,
    server: Server,
}

impl Broker {
    async fn start() -> Self {
        let [port, far_port, controller] = testkit::ports::reserve();
        let far = TcpProxy::to((Ipv4Addr::LOCALHOST, far_port).into()).await;
        let settings = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
             listeners=CLIENT://127.0.0.1:{port},FAR://127.0.0.1:{far_port},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners=CLIENT://127.0.0.1:{port},FAR://{}\n\
             controller.listener.names=CONTROLLER\ninter.broker.listener.name=CLIENT\n\
             listener.security.protocol.map=CLIENT:PLAINTEXT,FAR:PLAINTEXT,CONTROLLER:PLAINTEXT\nlog.dirs=data\n\
             auto.create.topics.enable=true\noffsets.topic.replication.factor=1\n",
            far.address
        );
        let mut server = Server::kafka_with(port, &settings);
        server.url().await;
        Self { port, far, server }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_an_unavailable_broker_and_recovers() {
    let mut broker = Broker::start().await;
    let app = TestApp::at(format!("127.0.0.1:{}", broker.port)).await;
    app.prepare();
    let relay = app.serve_fast();
    app.append(0..10).await;
    app.records(10).await;

    broker.server.kill().await;
    let killed_at = Instant::now();
    app.append(10..60).await;
    relay.logged("BROKER_UNAVAILABLE").await;
    let delay = killed_at.elapsed();

    // Earlier than a batch's 30-second timeout.
    assert!(delay < Duration::from_secs(25), "reported only after {delay:?}");
    let described = &app.described()[0];
    assert_eq!(described["reasons"][0]["about"], "brokers");
    // Applications can still append.
    assert_eq!(described["roles"]["append"], true);

    eventually("the relay is not ready", async || {
        (app.described()[0]["ready"] == false).then_some(())
    })
    .await;

    // The log is checked before the restart, because a starting broker can cause more warnings.
    // Each failed step of connecting is logged once, and a dying broker may show several.
    let diagnosis = "the connection to Kafka failed (address ";
    relay.logged(diagnosis).await;
    let log = relay.log();
    let others = log.lines().filter(|line| line.contains("WARN") && !line.contains("(address "));
    assert!(others.count() <= 2 && log.matches(diagnosis).count() == 1, "{log}");

    broker.server.start_again().await;
    assert!(app.records(60).await.len() >= 60);
    eventually("the relay is ready", async || (app.described()[0]["ready"] == true).then_some(()))
        .await;
    relay.logged("brokers: warning cleared after").await;
    assert_eq!(relay.warnings(), "");
    assert!(killed_at.elapsed() < LIMIT * 2);

    // This broker creates topics on request, and neither the relay nor a command asks it to.
    let admin = app.admin();
    app.kafka().delete().await;
    assert!(!app.output(&["contracts", "publish"]).status.success());

    app.append(60..70).await;
    relay.logged("DESTINATION_MISSING").await;
    // A request for all topics creates none.
    let metadata =
        tokio::task::block_in_place(|| admin.inner().fetch_metadata(None, LIMIT)).unwrap();
    assert!(metadata.topics().iter().all(|topic| topic.name() != app.topic));
}

/// A lowered size limit or a deleted topic must make the relay not ready, and must not fail any
/// event.
#[tokio::test(flavor = "multi_thread")]
async fn reports_a_changed_or_deleted_topic_and_recovers() {
    let app = TestApp::ready().await;
    let relay = app.serve_fast();
    let topic = app.kafka();
    app.append(0..20).await;
    app.records(20).await;

    let publishes = || app.output(&["contracts", "publish"]).status.success();
    topic.configure(&[("max.message.bytes", "300")]).await;
    assert!(!publishes());

    app.append(20..60).await;
    let described = await_state(&app, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "DESTINATION_CHANGED");

    // Restore the default settings.
    topic.configure(&[]).await;
    let fixed_at = Instant::now();
    assert!(app.records(60).await.len() >= 60);

    await_state(&app, "ACTIVE_READY").await;
    // During a fault the relay probes every second instead of every minute.
    let noticed = fixed_at.elapsed();
    assert!(noticed < Duration::from_secs(30), "only after {noticed:?}");

    topic.delete().await;
    assert!(!publishes());
    app.append(60..80).await;

    // `SILENT` reports a relay that has made no progress for a while. The producer waits about that
    // long for the missing topic, so that code can come first.
    let described = eventually("a cause other than silence", async || {
        let described = await_state(&app, "ACTIVE_NOT_READY").await;
        (described["reasons"][0]["code"] != "SILENT").then_some(described)
    })
    .await;
    assert_eq!(described["reasons"][0]["code"], "DESTINATION_MISSING");

    app.create_topic(&app.topic, PARTITIONS).await;
    assert_eq!(app.records(20).await.len(), 20);
    await_state(&app, "ACTIVE_READY").await;

    let warnings = relay.warnings();
    for code in ["DESTINATION_CHANGED", "DESTINATION_MISSING"] {
        let lines = warnings.lines().filter(|line| line.contains(code));
        assert_eq!(lines.count(), 1, "{warnings}");
    }

    let failed = app.run(&["events", "list"]);
    assert!(!failed.contains("shop.order.placed"), "{failed}");
}

/// Records carry their send time.
/// With `occurredAt` as the timestamp, the broker could reject them or delete them early.
#[tokio::test(flavor = "multi_thread")]
async fn delivers_old_and_future_events_despite_timestamp_limits() {
    let app = TestApp::ready().await;
    // Any record that this topic accepts is within its retention period.
    let rules = [
        ("retention.ms", "86400000"),
        ("message.timestamp.before.max.ms", "600000"),
        ("message.timestamp.after.max.ms", "600000"),
    ];
    app.kafka().configure(&rules).await;

    // A third of the events are dated 20 years ago, a third now, and a third in 20 years.
    let dated = r#"SELECT countersign.append('shop.order.placed', 'order-' || n,
                          '{"customer": "Ada", "total": "1", "lines": []}',
                          occurred_at => now() + (n % 3 - 1) * interval '20 years')
                     FROM generate_series(1, 60) AS n"#;
    sqlx::query(dated).execute(&mut app.connect().await).await.unwrap();

    let relay = app.serve();
    let records = app.records(60).await;
    let dates: HashSet<_> = records.iter().map(|entry| &entry["occurredAt"]).collect();
    assert_eq!(dates.len(), 3, "each document keeps its date");

    await_state(&app, "ACTIVE_READY").await;
    assert_eq!(relay.warnings(), "");
}

/// If it kept its leases, those lanes would stall although another relay could deliver them.
#[tokio::test(flavor = "multi_thread")]
async fn a_relay_cut_off_from_the_brokers_releases_its_lanes() {
    let mut broker = Broker::start().await;
    let app = TestApp::at(format!("127.0.0.1:{}", broker.port)).await;
    app.prepare();
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();
    let far = profile.replace(&app.brokers, &broker.far.address.to_string());
    std::fs::write(app.path().join("far.toml"), far).unwrap();

    let (near, far) = (app.serve(), app.serve_profile("far.toml"));

    // Waits until the near and the far relay own these numbers of the six lanes.
    let await_lanes = async |expected: [i64; 2]| {
        eventually("the lanes have the expected owners", async || {
            let held = [lanes_of(&app, &near).await, lanes_of(&app, &far).await];
            (held == expected).then_some(())
        })
        .await;
    };
    await_lanes([3, 3]).await;

    broker.far.cut().await;
    app.append(0..60).await;
    app.records(60).await;
    await_lanes([6, 0]).await;
    far.logged("BROKER_UNAVAILABLE").await;
    assert_eq!(near.warnings(), "");

    broker.far.restore().await;
    await_lanes([3, 3]).await;
    far.logged("brokers: warning cleared after").await;
}

/// The number of lanes that a relay owns. A worker's name ends with its process id.
async fn lanes_of(app: &TestApp, relay: &Serving) -> i64 {
    let held = "SELECT count(*) FROM countersign.outbox_lane l
                  JOIN countersign.outbox_worker w ON w.token = l.owner WHERE w.worker LIKE '%:' || $1";
    let held = sqlx::query_scalar(held).bind(relay.id().to_string());
    held.fetch_one(&mut app.connect().await).await.unwrap()
}
