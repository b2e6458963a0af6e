//! The time to ask 10, 100 and 1,000 peers and collect every answer: the executor on SQLite against
//! bare JetStream. The executor is Countersign's service for such requests. It runs the `inspect`
//! interaction of `examples/plant`, in which a planner asks workers (peers) to approve a site.
//!
//! `cargo xtask bench fanout` runs it and writes `target/bench/fanout.json`. Both sides use the
//! same server, stream, consumers, peers and payloads, in alternating turns, with one operation at
//! a time.
#![forbid(unsafe_code)]
#![expect(clippy::unwrap_used, reason = "a benchmark fails by panicking")]

use application_core::clock::{Clock, Timer};
use async_nats::{Client, HeaderMap, Subscriber};
use domain_core::instant::MonotonicInstant;
use futures_util::StreamExt as _;
use futures_util::future::{join, join_all};
use nats_core::{Adapters, Directory, Executor, Identity, Invocation, MemoryStore, Setup};
use outbound_contract_asyncapi::runtime::WithoutEvidence;
use outbound_contract_asyncapi::{Bundle, Options};
use outbound_messaging_nats::{Connection, Provisioner, Settings, State, Wanted};
use outbound_persistence_sqlite::SqliteInteractions;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use testkit::{nats as server, plant};

/// The site that each request asks about.
const SITE: &str = "hall 7";

struct Time(Instant);

impl Clock for Time {
    fn now(&self) -> MonotonicInstant {
        MonotonicInstant::since_origin(self.0.elapsed())
    }
}

#[async_trait::async_trait]
impl Timer for Time {
    #[expect(clippy::disallowed_methods, reason = "implements the timer port")]
    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

#[tokio::main]
async fn main() {
    let quick = std::env::args().any(|argument| argument == "--quick");
    let (sizes, turns, operations): (&[usize], _, _) =
        if quick { (&[10, 100], 1, 2) } else { (&[10, 100, 1000], 5, 6) };
    println!(
        "| Peers | Bare JetStream, ms | Executor, ms | Executor per peer, µs | Ratio |\n|---|---|---|---|---|"
    );

    let mut rows = Vec::new();
    for &peers in sizes {
        let [bare, executor] = measure(peers, turns, operations).await.map(|mut times| {
            times.sort();
            [times.len() / 10, times.len() / 2, times.len() * 9 / 10]
                .map(|rank| times[rank].as_secs_f64() * 1e3)
        });
        let [_, bare_median_ms, _] = bare;
        let [_, executor_median_ms, _] = executor;
        let ratio = bare_median_ms / executor_median_ms;
        let micros_per_peer = executor_median_ms * 1e3 / peers as f64;
        let cell = |[low, median, high]: [f64; 3]| format!("{median:.1} ({low:.1}–{high:.1})");
        println!(
            "| {peers} | {} | {} | {micros_per_peer:.0} | {ratio:.2} |",
            cell(bare),
            cell(executor)
        );
        rows.push(json!({"peers": peers, "bareMs": bare, "executorMs": executor, "ratio": ratio}));
    }

    println!("Medians of {} operations, with the 10th and 90th percentiles.", turns * operations);
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    std::fs::create_dir_all(&folder).unwrap();
    let report =
        json!({"optimized": !cfg!(debug_assertions), "percentiles": [10, 50, 90], "rows": rows});
    std::fs::write(folder.join("fanout.json"), format!("{report:#}\n")).unwrap();
}

/// The duration of each operation: first with bare JetStream, then with the executor.
async fn measure(size: usize, turns: usize, operations: usize) -> [Vec<Duration>; 2] {
    // By default, this server version allows a stream 1,000 consumers. That is too few for 1,000
    // peers and the executor.
    let unlimited = "jetstream { limits { default_max_consumers: -1 } }";
    let nats = server::Nats::configured(server::VERSIONS[1], unlimited);
    let peers: Vec<String> = (0..size).map(|number| format!("p{number}")).collect();
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let executor = prepare(&nats.url(), &peers, &folder.path().join("operations.db")).await;
    let (client, peer_client) = (connect(&nats).await, connect(&nats).await);

    let mut responders = tokio::task::JoinSet::new();
    for peer in &peers {
        let asks = pull(&peer_client, &format!("worker-{peer}")).await;
        responders.spawn(respond(peer_client.clone(), asks));
    }

    let (mut bare, mut executor_times) = (Vec::new(), Vec::new());
    // The first operation of each turn only warms up.
    for turn in 0..turns {
        // Both sides read the answers from the consumer `planner` of the stream `CREW`, so each
        // must end its pull request before the other starts. The baseline goes first.
        let mut answers = pull(&client, "planner").await;
        for number in 0..=operations {
            // An id of the same form as the executor's: `op` and 64 hex digits.
            let (id, start) = (format!("op{:064x}", turn * 1000 + number), Instant::now());
            scatter_gather(&client, &mut answers, &peers, &id).await;
            bare.extend((number > 0).then(|| start.elapsed()));
        }

        answers.unsubscribe().await.unwrap();
        // The response proves that the server has processed the unsubscription.
        client.request("$JS.API.CONSUMER.INFO.CREW.planner", "".into()).await.unwrap();

        // The executor's turn.
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let running = executor.clone();
        let running =
            tokio::spawn(async move { running.run_until(async { stopped.await.unwrap() }).await });

        for number in 0..=operations {
            let input = json!({"crew": "all", "site": SITE});
            let (invocation, start) =
                (Invocation::new("inspect", format!("{turn}-{number}"), input), Instant::now());
            let id = executor.start(&invocation).await.unwrap();
            let operation = executor.wait(&id).await.unwrap().unwrap();
            executor_times.extend((number > 0).then(|| start.elapsed()));
            assert_eq!(operation.output, Some(json!({"approvals": size})));
        }

        stop.send(()).unwrap();
        running.await.unwrap();
        server::until("the executor's last pull request is gone", || {
            (nats.answer("CONSUMER.INFO.CREW.planner", &json!({}))["num_waiting"] == 0)
                .then_some(())
        });
    }
    [bare, executor_times]
}

/// Provisions the plant example with one replica, and returns an executor that waits for every
/// peer.
async fn prepare(url: &str, peers: &[String], database: &Path) -> Arc<Executor> {
    let plant = plant::Plant::new();
    // `P` is the planner's contract, and `S` the shared copy of the stream's settings.
    for (field, old, new) in [("num_replicas", "3", "1"), ("max_msgs", "100000", "10000000")] {
        plant.edit(&["P", &format!("{field}: {old}"), &format!("{field}: {new}")]);
        plant.edit(&["S", &format!("\"{field}\": {old}"), &format!("\"{field}\": {new}")]);
    }

    // Raises the quorum from two thirds to all, and updates the digests of the edited files.
    plant.edit(&["P", "numerator: 2", "numerator: 3"]);
    plant.sign();
    plant.lock().unwrap();

    let (bundle, options) = (Bundle::read(plant.folder()).unwrap(), Options::default());
    let connection =
        Connection::open(&Settings { servers: vec![url.to_owned()], ..Settings::default() })
            .await
            .unwrap();

    // Creates the stream and its consumers, with one `worker-PEER` for each peer.
    let values = BTreeMap::from([("peer".to_owned(), peers.to_vec())]);
    for resource in bundle.resources(None, &values, &options).unwrap() {
        let wanted = Wanted {
            stream: resource.stream,
            consumer: resource.consumer,
            owned: true,
            config: resource.config,
        };
        assert_eq!(
            Provisioner::new(connection.clone()).apply(&wanted).await.unwrap(),
            State::Created
        );
    }

    let (runtime, time) = (bundle.runtime(None, &options).unwrap(), Arc::new(Time(Instant::now())));
    // The input `crew` of each operation names this group of peers.
    let groups = BTreeMap::from([("all".to_owned(), peers.to_vec())]);
    let [principal, sender_peer, system, account, jetstream_domain] =
        ["bench"; 5].map(str::to_owned);

    Arc::new(Executor::new(Setup {
        contract: runtime.contract().clone(),
        identity: Identity { principal, sender_peer, system, account, jetstream_domain },
        adapters: Adapters::shipped(Arc::new(Directory::new(groups, BTreeSet::new()))),
        store: Arc::new(SqliteInteractions::open(database).await.unwrap()),
        memory: Arc::new(MemoryStore::new(time.clone(), 0)),
        transport: Arc::new(connection),
        schemas: runtime.schemas(),
        evidence: Arc::new(WithoutEvidence::Accept),
        timer: time,
        observer: Arc::new(()),
        retention: Duration::from_secs(3600),
    }))
}

async fn connect(nats: &server::Nats) -> Client {
    async_nats::connect(nats.url()).await.unwrap()
}

/// Opens one pull request that lasts for the whole measurement.
async fn pull(client: &Client, consumer: &str) -> Subscriber {
    let inbox = client.new_inbox();
    let messages = client.subscribe(inbox.clone()).await.unwrap();
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.CREW.{consumer}");
    client.publish_with_reply(subject, inbox, r#"{"batch":1000000}"#.into()).await.unwrap();
    messages
}

/// Publishes with a message id and waits for the stream's acknowledgement.
async fn publish_to_stream(client: &Client, subject: String, id: String, payload: &Value) {
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Msg-Id", id);
    let ack =
        client.request_with_headers(subject, headers, payload.to_string().into()).await.unwrap();
    assert!(serde_json::from_slice::<Value>(&ack.payload).unwrap()["error"].is_null());
}

/// A peer, which approves every request.
async fn respond(client: Client, mut asks: Subscriber) {
    while let Some(ask) = asks.next().await {
        let mut answer: Value = serde_json::from_slice(&ask.payload).unwrap();
        answer.as_object_mut().unwrap().remove("site");
        answer["approved"] = true.into();
        let [op, peer] = ["op", "peer"].map(|field| answer[field].as_str().unwrap());
        publish_to_stream(
            &client,
            format!("crew.{peer}.answer"),
            format!("{op}.{peer}.1.result"),
            &answer,
        )
        .await;
        client.publish(ask.reply.unwrap(), "+ACK".into()).await.unwrap();
    }
}

/// The baseline: asks every peer and collects the approvals, with the same payload fields as the
/// executor. It keeps its votes in memory and validates nothing.
async fn scatter_gather(client: &Client, answers: &mut Subscriber, peers: &[String], id: &str) {
    let scatter = peers.iter().map(|peer| async move {
        let ask =
            json!({"op": id, "branch": peer, "attempt": 1, "peer": peer, "fence": 1, "site": SITE});
        publish_to_stream(client, format!("crew.{peer}.ask"), format!("{id}.{peer}.1"), &ask).await;
    });

    let gather = async {
        let mut voters = BTreeSet::new();
        while voters.len() < peers.len() {
            let message = answers.next().await.unwrap();
            let answer: Value = serde_json::from_slice(&message.payload).unwrap();
            if answer["op"] == id && answer["approved"] == true {
                voters.insert(message.subject);
            }
            client.publish(message.reply.unwrap(), "+ACK".into()).await.unwrap();
        }
    };
    join(join_all(scatter), gather).await;
}
