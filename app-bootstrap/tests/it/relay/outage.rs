//! What stands still says so at once, and goes on by itself.

use crate::line::Line;
use crate::scene::{LIMIT, PARTITIONS, Scene, Serving, eventually};
use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};
use testkit::server::Server;

/// A scene whose relay reaches the database over a line.
async fn behind_a_line() -> (Scene, Line) {
    let scene = Scene::ready().await;
    let (_, place) = scene.url.rsplit_once('@').unwrap();
    let (address, _) = place.split_once('/').unwrap();
    let line = Line::to(address.parse().unwrap()).await;
    let url = scene.url.replace(address, &line.address.to_string());
    scene.edit("secret://env/DATABASE_URL", &url);
    (scene, line)
}

/// How the only relay stands, once it is so.
async fn state(scene: &Scene, state: &str) -> serde_json::Value {
    eventually(state, async || {
        let first = scene.described().first().cloned();
        first.filter(|one| one["runtimeState"] == state)
    })
    .await
}

/// The connections stay, and nobody answers: it once took a quarter of an hour to notice.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_falls_silent_is_said_and_waited_for() {
    let (scene, line) = behind_a_line().await;
    let relay = scene.serve();
    scene.append(0..5).await;
    scene.records(5).await;

    line.silence(true);
    let silent = Instant::now();
    scene.append(5..15).await;
    let described = state(&scene, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "STORE_AWAY");
    // A transaction has ten.
    let said = silent.elapsed();
    assert!(said < Duration::from_secs(25), "said only after {said:?}");
    line.silence(false);
    assert_eq!(scene.records(15).await.len(), 15);
    state(&scene, "ACTIVE_READY").await;
    relay.logged("database: warning cleared after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_is_away_is_said_and_waited_for() {
    let (scene, mut line) = behind_a_line().await;
    // It is away at the start already.
    line.cut().await;
    let relay = scene.serve_fast();
    relay.logged("STORE_AWAY").await;
    assert_eq!(scene.described()[0]["runtimeState"], "STARTING");
    line.mend().await;
    state(&scene, "ACTIVE_READY").await;
    let logged = relay.complaints().lines().count();

    line.cut().await;
    let described = state(&scene, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "STORE_AWAY");
    assert_eq!(scene.output(&["describe"]).status.code(), Some(7));
    eventually("the second outage is logged", async || {
        (relay.complaints().lines().count() > logged).then_some(())
    })
    .await;
    scene.append(0..10).await;
    line.mend().await;
    assert_eq!(scene.records(10).await.len(), 10);
    state(&scene, "ACTIVE_READY").await;
    relay.logged("database: warning cleared after").await;
    // An outage logs each of its causes once, however often the relay retries.
    let complaints = relay.complaints();
    let causes: Vec<_> = (complaints.lines())
        .map(|line| line.split_once("WARN").map_or(line, |(_time, text)| text))
        .collect();
    for outage in [&causes[..logged], &causes[logged..]] {
        let distinct: std::collections::BTreeSet<_> = outage.iter().collect();
        assert_eq!(distinct.len(), outage.len(), "{complaints}");
    }
    let all_outages = causes.iter().all(|line| line.contains("STORE_AWAY"));
    assert!(all_outages, "{complaints}");
}

/// A broker of the test's own.
struct Broker {
    port: u16,
    /// Another way to it, for clients that are to lose theirs.
    far: Line,
    server: Server,
}

impl Broker {
    async fn start() -> Self {
        let [port, behind, controller] = testkit::ports::reserve();
        let far = Line::to((Ipv4Addr::LOCALHOST, behind).into()).await;
        let settings = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
             listeners=CLIENT://127.0.0.1:{port},FAR://127.0.0.1:{behind},CONTROLLER://127.0.0.1:{controller}\n\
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
async fn a_broker_that_is_away_is_said_when_it_goes_and_costs_nothing() {
    let mut broker = Broker::start().await;
    let scene = Scene::at(format!("127.0.0.1:{}", broker.port)).await;
    scene.prepare();
    let relay = scene.serve_fast();
    scene.append(0..10).await;
    scene.records(10).await;

    broker.server.kill().await;
    let away = Instant::now();
    scene.append(10..60).await;
    relay.logged("BROKER_UNAVAILABLE").await;
    let said = away.elapsed();
    // A window has thirty.
    assert!(said < Duration::from_secs(25), "said only after {said:?}");
    let described = &scene.described()[0];
    assert_eq!(described["reasons"][0]["about"], "brokers");
    assert_eq!(described["roles"]["append"], true);
    eventually("the relay is not ready", async || {
        (scene.described()[0]["ready"] == false).then_some(())
    })
    .await;

    // While it starts a broker may come and go.
    let log = relay.log();
    assert!(log.matches("WARN").count() <= 2, "{log}");
    broker.server.start_again().await;
    assert!(scene.records(60).await.len() >= 60);
    eventually("the relay is ready", async || {
        (scene.described()[0]["ready"] == true).then_some(())
    })
    .await;
    relay.logged("brokers: warning cleared after").await;
    assert_eq!(relay.complaints(), "");
    assert!(away.elapsed() < LIMIT * 2);

    // This broker creates topics on request, and neither the relay nor a command asks it to.
    let admin = scene.admin();
    scene.kafka().delete().await;
    assert!(!scene.output(&["contracts", "publish"]).status.success());
    scene.append(60..70).await;
    relay.logged("DESTINATION_MISSING").await;
    // A request for all topics creates none.
    let metadata =
        tokio::task::block_in_place(|| admin.inner().fetch_metadata(None, LIMIT)).unwrap();
    assert!(
        metadata
            .topics()
            .iter()
            .all(|topic| topic.name() != scene.topic)
    );
}

/// Both once blocked thousands of aggregates, behind a relay that said it was well.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_no_longer_what_it_was_is_said_and_waited_for() {
    let scene = Scene::ready().await;
    let relay = scene.serve_fast();
    let topic = scene.kafka();
    scene.append(0..20).await;
    scene.records(20).await;

    let publishes = || scene.output(&["contracts", "publish"]).status.success();
    topic.configure(&[("max.message.bytes", "300")]).await;
    assert!(!publishes());
    scene.append(20..60).await;
    let described = state(&scene, "ACTIVE_NOT_READY").await;
    assert_eq!(described["reasons"][0]["code"], "DESTINATION_CHANGED");
    topic.configure(&[]).await;
    let mended = Instant::now();
    assert!(scene.records(60).await.len() >= 60);
    state(&scene, "ACTIVE_READY").await;
    // While something is wrong the relay looks every second, and not every minute.
    let noticed = mended.elapsed();
    assert!(noticed < Duration::from_secs(30), "only after {noticed:?}");

    topic.delete().await;
    assert!(!publishes());
    scene.append(60..80).await;
    // The producer waits for the topic about as long as the relay may be silent, so SILENT can come first.
    let described = eventually("a cause other than silence", async || {
        let described = state(&scene, "ACTIVE_NOT_READY").await;
        (described["reasons"][0]["code"] != "SILENT").then_some(described)
    })
    .await;
    assert_eq!(described["reasons"][0]["code"], "DESTINATION_MISSING");
    scene.create_topic(&scene.topic, PARTITIONS).await;
    assert_eq!(scene.records(20).await.len(), 20);
    state(&scene, "ACTIVE_READY").await;

    let complaints = relay.complaints();
    for code in ["DESTINATION_CHANGED", "DESTINATION_MISSING"] {
        let lines = complaints.lines().filter(|line| line.contains(code));
        assert_eq!(lines.count(), 1, "{complaints}");
    }
    let in_trouble = scene.run(&["events", "list"]);
    assert!(!in_trouble.contains("shop.order.placed"), "{in_trouble}");
}

/// A record with its event's date was refused together with its neighbours, or recorded and then deleted by the broker.
#[tokio::test(flavor = "multi_thread")]
async fn no_rule_of_a_topic_about_time_costs_an_event() {
    let scene = Scene::ready().await;
    // Whatever this topic takes is younger than its retention.
    let rules = [
        ("retention.ms", "86400000"),
        ("message.timestamp.before.max.ms", "600000"),
        ("message.timestamp.after.max.ms", "600000"),
    ];
    scene.kafka().configure(&rules).await;
    let dated = r#"SELECT countersign.append('shop.order.placed', 'order-' || n,
                          '{"customer": "Ada", "total": "1", "lines": []}',
                          occurred_at => now() + (n % 3 - 1) * interval '20 years')
                     FROM generate_series(1, 60) AS n"#;
    sqlx::query(dated)
        .execute(&mut scene.connect().await)
        .await
        .unwrap();
    let relay = scene.serve();
    let records = scene.records(60).await;
    let dates: HashSet<_> = records.iter().map(|one| &one["occurredAt"]).collect();
    assert_eq!(dates.len(), 3, "each document keeps its date");
    state(&scene, "ACTIVE_READY").await;
    assert_eq!(relay.complaints(), "");
}

/// It used to keep its share, and what waited there waited for it though another relay could send.
#[tokio::test(flavor = "multi_thread")]
async fn a_relay_that_loses_its_way_to_the_brokers_leaves_its_partitions_to_others() {
    let mut broker = Broker::start().await;
    let scene = Scene::at(format!("127.0.0.1:{}", broker.port)).await;
    scene.prepare();
    let profile = std::fs::read_to_string(scene.path().join("countersign.toml")).unwrap();
    let far = profile.replace(&scene.brokers, &broker.far.address.to_string());
    std::fs::write(scene.path().join("far.toml"), far).unwrap();
    let (near, far) = (scene.serve(), scene.serve_profile("far.toml"));
    let held = async |expected: [i64; 2]| {
        eventually("partitions are shared like this", async || {
            let held = [lanes_of(&scene, &near).await, lanes_of(&scene, &far).await];
            (held == expected).then_some(())
        })
        .await;
    };
    held([3, 3]).await;

    broker.far.cut().await;
    scene.append(0..60).await;
    scene.records(60).await;
    held([6, 0]).await;
    far.logged("BROKER_UNAVAILABLE").await;
    assert_eq!(near.complaints(), "");

    broker.far.mend().await;
    held([3, 3]).await;
    far.logged("brokers: warning cleared after").await;
}

async fn lanes_of(scene: &Scene, relay: &Serving) -> i64 {
    let held = "SELECT count(*) FROM countersign.outbox_lane l
                  JOIN countersign.outbox_worker w ON w.token = l.owner WHERE w.worker LIKE '%:' || $1";
    let held = sqlx::query_scalar(held).bind(relay.id().to_string());
    held.fetch_one(&mut scene.connect().await).await.unwrap()
}
