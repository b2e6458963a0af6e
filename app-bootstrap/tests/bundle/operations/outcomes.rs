//! The outcome of a running NATS operation when a service fails or hangs, NATS goes down, or the
//! caller (its principal) is revoked. `getPlan` is a single request, `inspect` collects results
//! from several peers, and the pipeline `approveSite` runs `inspect` and then publishes a notice.
//!
//! A `Site` is a copy of the example with its own NATS server, and the edits `REQUEST` add
//! `getPlan` to it. To *admit* an operation is to start it without waiting, which leaves it to
//! `serve`.

use super::{REQUEST, Site};
use crate::server::until;
use async_nats::{Client, HeaderMap, Message, Subscriber};
use countersign_operations::{Attestation, Config, Invocation, Operations, Store};
use futures_util::{FutureExt as _, StreamExt as _};
use outbound_messaging_nats::{Connection, Settings, Worker};
use serde_json::{Value, json};
use std::time::Duration;
use testkit::wait::{LIMIT, pass};

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";

const EXIT_SUCCESS: i32 = 0;

/// More requests than the executor, which runs the operations, can run and queue at once.
const HUNG_REQUESTS: usize = 400;

async fn subscribe(site: &Site, filter: &'static str) -> (Client, Subscriber) {
    let client = async_nats::connect(site.nats.url()).await.unwrap();
    let messages = client.subscribe(filter).await.unwrap();
    round_trip(&client).await;
    (client, messages)
}

/// Returns once the server has processed everything that the client sent before.
async fn round_trip(client: &Client) {
    client.request("$JS.API.INFO", "".into()).await.unwrap();
}

async fn next(messages: &mut Subscriber) -> Message {
    tokio::time::timeout(LIMIT, messages.next()).await.unwrap().unwrap()
}

/// Admits a request, which `serve` then sends.
fn request(site: &Site, key: &str, peer: &str) -> String {
    let peer = format!("--parameter=peer={peer}");
    let started = site.json(
        EXIT_SUCCESS,
        &["start", "getPlan", "--key", key, "--input=\"hall\"", &peer, "--no-wait"],
    );
    started["id"].as_str().unwrap().to_owned()
}

/// The error headers of the NATS services API fail a single request.
/// A peer's result is judged only by its payload.
#[tokio::test(flavor = "multi_thread")]
async fn a_service_error_fails_a_request_but_not_a_result() {
    let site = Site::new(&REQUEST);
    site.provision();
    let (client, mut requests) = subscribe(&site, "plans.ada").await;
    let _serve = site.spawn(&["serve"]);
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Service-Error-Code", "503");
    headers.insert("Nats-Service-Error", "no tariff");

    // The headers fail the request, whether its body is a valid reply or empty.
    for (key, body) in [("valid", r#"{"approvals":0}"#), ("empty", "")] {
        let id = request(&site, key, "ada");
        let reply = next(&mut requests).await.reply.unwrap();
        client.publish_with_headers(reply, headers.clone(), body.into()).await.unwrap();
        let failed = site.wait_for_decision(&id);
        assert_eq!((&failed["state"], &failed["output"]), (&json!("FAILED"), &Value::Null));
        assert!(failed["reason"].to_string().contains("error 503: no tariff"), "{failed}");
    }

    // The same headers on two peers' approvals are ignored. `branch`, `attempt` and `fence`
    // identify the request that is answered.
    let id = site.admit("inspect", "interaction");
    for peer in ["ada", "bob"] {
        let answer = json!({"op": id, "branch": peer, "attempt": 1, "peer": peer, "fence": 1, "approved": true});
        let subject = format!("crew.{peer}.answer");
        client
            .publish_with_headers(subject, headers.clone(), answer.to_string().into())
            .await
            .unwrap();
    }
    assert_eq!(site.wait_for_decision(&id)["state"], "SUCCEEDED");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_to_a_hung_service_delay_no_other_operation() {
    let site = Site::new(&REQUEST);
    site.provision();
    let (_client, mut hung) = subscribe(&site, "plans.ada").await;
    site.respond("plans.bob", |_, reply| Some((reply?, json!({"approvals": 1}))));

    // `ada` never replies, and `bob` does. The requests to `ada` are admitted through the library,
    // in the store that `serve` uses, which is faster than running a command for each.
    let store = Store::Sqlite(site.plant.folder().with_file_name("operations.db"));
    let mut config = Config::new(site.plant.folder(), store);
    config.nats.servers = vec![site.nats.url()];
    config.policy.attestation = Attestation::TrustSubjects;

    let caller = Operations::open(config).await.unwrap();
    for key in 0..HUNG_REQUESTS {
        let mut invocation = Invocation::new("getPlan", key.to_string(), json!("hall"));
        invocation.parameters.insert("peer".into(), "ada".into());
        caller.start_detached(&invocation).await.unwrap();
    }

    let _serve = site.spawn(&["serve"]);
    for _ in 0..HUNG_REQUESTS {
        next(&mut hung).await;
    }
    assert_eq!(site.wait_for_decision(&request(&site, "other", "bob"))["state"], "SUCCEEDED");

    let waiting = site.operation(EXIT_SUCCESS, &["list", "--unsettled", "--limit=500"]).out;
    assert_eq!(waiting.lines().count(), HUNG_REQUESTS, "no request had to time out first");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_sends_nothing_after_its_principal_is_revoked() {
    // `inspect` completes once every request has ended in any way, instead of needing a quorum.
    let site = Site::new(&[[
        PLANNER,
        "mode: quorum, unit: distinct-peers, quorum: {fraction: {numerator: 2, denominator: 3}}",
        "mode: all-terminal, unit: distinct-peers",
    ]]);
    site.provision();
    let (client, mut notices) = subscribe(&site, "sites.inspected").await;
    let id = site.admit("approveSite", "a");

    // `countersign` is the default principal, which started the pipeline. Its revocation ends the
    // request to every peer, which completes the first step. The second must then fail.
    site.configure("principal = 'another'\nrevoked = ['countersign']");
    let _serve = site.spawn(&["serve"]);
    let failed = site.wait_for_decision(&id);
    assert_eq!(failed["steps"][1]["state"], "FAILED", "{failed}");
    assert!(failed["reason"].to_string().contains("is revoked"), "{failed}");

    round_trip(&client).await;
    assert!(notices.next().now_or_never().is_none());
}

/// Starts a worker for `ada` that pulls, and never finishes its job.
async fn start_stuck_worker(site: &Site) -> tokio::task::AbortHandle {
    let settings = Settings { servers: vec![site.nats.url()], ..Settings::default() };
    let worker = Worker {
        connection: Connection::open(&settings).await.unwrap(),
        stream: "CREW".to_owned(),
        consumer: "worker-ada".to_owned(),
        result_subject: "crew.ada.answer".to_owned(),
    };
    let job = |_: Value| std::future::pending::<Result<Value, String>>();
    tokio::spawn(async move { worker.run(job).await }).abort_handle()
}

/// A peer keeps its job by pulling, which it cannot do while NATS is down. Its lease therefore
/// starts again when the executor reconnects, and `ada`, which returns two seconds later, keeps its
/// first attempt.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_has_a_whole_lease_to_return_after_an_outage() {
    // `inspect` asks one peer at a time, lowest id first, and gives it the job under a lease.
    let mut site = Site::new(&[
        [PLANNER, "mode: independent,", "mode: one-eligible, selector: pick,"],
        [PLANNER, "unit: distinct-peers", "unit: distinct-branches"],
        [
            PLANNER,
            "maxAttempts: 1,",
            "maxAttempts: 2, ownership: {adapter: lease, leaseMs: 6000, renewEveryMs: 500, onLoss: retry},",
        ],
        [
            PLANNER,
            "  adapters:\n",
            "  adapters:\n    pick: {kind: selection, version: least.v1, description: Lowest id}\n    \
             lease: {kind: ownership, version: pulling.v1, description: While pulling}\n",
        ],
    ]);
    site.provision();

    let mut worker = start_stuck_worker(&site).await;
    let mut serve = Some(site.spawn(&["serve"]));
    let id = site.admit("inspect", "a");

    // Longer than the lease of 6 seconds.
    let outage_seconds = 8;

    // In the second outage, `serve` restarts too. Its new log then has only one connection.
    for restarts in [false, true] {
        let connections = if restarts { 1 } else { 2 };
        site.wait_for_log("connected to NATS");
        if restarts {
            // Dropping the process kills it.
            serve = None;
        }
        worker.abort();
        site.nats.interrupt(outage_seconds);
        serve.get_or_insert_with(|| site.spawn(&["serve"]));

        until("the executor is connected", || {
            let log = site.wait_for_log("connected to NATS");
            let is_connection =
                |line: &&str| line.contains(" INFO ") && line.contains("connected to NATS");
            (log.lines().filter(is_connection).count() >= connections).then_some(())
        });

        pass(Duration::from_secs(2)).await;
        worker = start_stuck_worker(&site).await;
        pass(Duration::from_secs(2)).await;
        let branch = &site.json(EXIT_SUCCESS, &["show", &id])["branches"][0];
        assert_eq!((&branch["peer"], &branch["attempt"]), (&json!("ada"), &json!(1)));
    }

    worker.abort();
    until("a peer that stays disconnected loses its job", || {
        (site.json(EXIT_SUCCESS, &["show", &id])["branches"][0]["peer"] == "bob").then_some(())
    });
}
