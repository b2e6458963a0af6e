//! A NATS operation must reach one correct decision despite lost acknowledgements, full or emptied
//! streams, bad results and killed executors. Here the real binary runs `inspect`, which asks three
//! peers for their votes. The pipeline `approveSite` runs `inspect` and then publishes a notice.
//!
//! `cargo xtask faults` repeats each test on three-node clusters that lose their leader.

mod commits;
mod deployments;
mod harness;
mod proxy;

use crate::server::{VERSIONS, until};
use harness::{INPUT, PEERS, PlantHarness, on_each_version, with_nodes};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `stale_approval` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";

/// The version and the checksums of the oldest supported NATS server.
const OLDEST_SERVER: (&str, &str) = VERSIONS[0];

/// Longer than a lease of [`LEASES`].
const PAST_ONE_LEASE_MS: u64 = 6000;

/// Gives a peer its branch under a lease, which its worker renews by pulling from its consumer.
/// The leases last five seconds, with enough attempts for a slow machine.
const LEASES: [[&str; 3]; 3] = [
    [PLANNER, "maxAttempts: 1,", "maxAttempts: 16,"],
    [
        PLANNER,
        "    store: {kind",
        "    claims: {kind: ownership, version: pulling.v1, description: Held while a peer pulls}\n    store: {kind",
    ],
    [
        PLANNER,
        "adapter: outbox, ",
        "adapter: outbox, ownership: {adapter: claims, leaseMs: 5000, renewEveryMs: 500, onLoss: retry}, ",
    ],
];

/// Asks only one peer at a time, starting with the lowest id.
const ONE_ELIGIBLE: [[&str; 3]; 3] = [
    [PLANNER, "mode: independent,", "mode: one-eligible, selector: least,"],
    [
        PLANNER,
        "    store: {kind",
        "    least: {kind: selection, version: least.v1, description: The least id}\n    store: {kind",
    ],
    [PLANNER, "unit: distinct-peers", "unit: distinct-branches"],
];

fn all_branches_are(operation: &Value, state: &str) -> bool {
    operation["branches"]
        .as_array()
        .is_some_and(|branches| branches.iter().all(|branch| branch["state"] == state))
}

/// Waits until the wall clock has passed a Unix time.
fn wait_past(time_ms: u64) {
    until("the time has passed", || {
        (UNIX_EPOCH.elapsed().unwrap().as_millis() > u128::from(time_ms)).then_some(())
    });
}

#[test]
fn republishes_after_a_lost_acknowledgement_without_a_duplicate() {
    on_each_version(|deployment| {
        let mut harness = PlantHarness::on_sqlite(deployment, &[]);
        let is_proxy_down = AtomicBool::new(false);
        let port = proxy::proxy(format!("127.0.0.1:{}", harness.nats.port()), move |history| {
            // The proxy stays down from the first acknowledgement on, or the command might confirm
            // its own retry.
            let acknowledged = proxy::contains(history, "{\"stream\":\"CREW\"");
            is_proxy_down.fetch_or(acknowledged, Ordering::SeqCst) || acknowledged
        });
        harness.write_profile("proxied", &[format!("nats://127.0.0.1:{port}")], None);

        let arguments = [
            "--json",
            "operation",
            "start",
            "inspect",
            "--key",
            "key",
            "--input",
            INPUT,
            "--no-wait",
        ];
        let started = crate::capture(&mut harness.command("proxied", &arguments));
        assert_eq!(started.code, Some(0), "{}", started.err);

        let id =
            serde_json::from_str::<Value>(&started.out).unwrap()["id"].as_str().unwrap().to_owned();
        let unconfirmed = harness.wait_for(&id, "the timeout is recorded", |operation| {
            operation["lastError"].is_string()
        });
        assert!(
            !all_branches_are(&unconfirmed, "DISPATCHED") && harness.stored_count("ask") > 0,
            "{unconfirmed}"
        );

        harness.lose_leader();
        let _executor = harness.serve();
        harness.wait_for(&id, "the requests are confirmed", |operation| {
            all_branches_are(operation, "DISPATCHED")
        });
        harness.start_workers();
        assert_eq!(harness.wait_for_success(&id)["output"], json!({"approvals": 3}));
        assert_eq!(harness.stored_count("ask"), 3);
    });
}

#[test]
fn reports_a_full_stream_and_resumes_when_it_has_room() {
    on_each_version(|deployment| {
        // In NATS 2.11, a replicated stream blocks the id of a message that it has refused, so that
        // version runs on one node.
        let nodes = if deployment.version == OLDEST_SERVER { 1 } else { deployment.nodes };
        let mut harness = PlantHarness::on_sqlite(harness::Deployment { nodes, ..deployment }, &[]);
        let set_max_messages = |harness: &PlantHarness, messages: u64| {
            until("the stream is updated", || {
                let mut config =
                    harness.nats.answer("STREAM.INFO.CREW", &json!({})).get("config")?.clone();
                config["max_msgs"] = messages.into();
                harness.nats.answer("STREAM.UPDATE.CREW", &config).get("config").cloned()
            })
        };
        // The stream has room for only one of the three requests.
        set_max_messages(&harness, 1);

        let _executor = harness.serve();
        let id = harness.start("inspect", "key");
        harness.wait_for(&id, "the refusal is reported", |operation| {
            // JetStream's error code for a message that it could not store.
            operation["lastError"].to_string().contains("10077")
        });
        assert_eq!(harness.stored_count("ask"), 1);

        harness.lose_leader();
        set_max_messages(&harness, 100);
        harness.start_workers();

        // The refusals have not used up an attempt, and each peer's request is stored once.
        let operation = harness.wait_for_success(&id);
        assert!(
            operation["branches"].as_array().unwrap().iter().all(|branch| branch["attempt"] == 1),
            "{operation}"
        );
        assert_eq!(harness.stored_count("ask"), 3);
    });
}

/// Each bad case has the reason under which it is ignored, the peer on whose subject it is
/// published, and the result. None of them counts as a vote or keeps the real result from counting.
#[test]
fn ignores_forged_repeated_stale_and_invalid_results() {
    on_each_version(|deployment| {
        let mut harness = PlantHarness::on_sqlite(deployment, &[]);
        let _executor = harness.serve();
        let id = harness.start("inspect", "key");
        let [east, north, south] = PEERS.map(|peer| harness.approval(peer));
        let changed = |field: &str, value: Value| {
            let mut answer = north.clone();
            answer[field] = value;
            answer
        };
        harness.answer("east", &east);
        harness.lose_leader();

        let bad_results = [
            ("duplicate", "east", east),
            ("wrong-peer", "east", north.clone()),
            ("wrong-peer", "east", changed("peer", json!("east"))),
            ("stale", "north", changed("fence", json!(0))),
            ("stale", "north", changed("attempt", json!(2))),
            ("invalid", "north", changed("approved", json!("true"))),
            ("unknown-branch", "north", changed("branch", json!("other"))),
        ];

        harness.answer("north", &json!("not an answer"));
        for (_, peer, answer) in &bad_results {
            harness.answer(peer, answer);
        }

        let operation = harness.wait_for(&id, "every bad result is counted", |operation| {
            let sent =
                |reason| bad_results.iter().filter(|(other, ..)| *other == reason).count() as u64;
            bad_results
                .iter()
                .all(|(reason, ..)| operation["ignored"][reason].as_u64() >= Some(sent(*reason)))
        });
        assert_eq!(
            (&operation["state"], &operation["votes"]["succeeded"]),
            (&json!("RUNNING"), &json!(1))
        );

        harness.answer("north", &north);
        harness.answer("south", &south);
        assert_eq!(harness.wait_for_success(&id)["output"], json!({"approvals": 3}));
    });
}

/// While no executor runs, `north` answers before the deadline and `south` after it. The next
/// executor reads both late, but goes by the stream's timestamps, so only `south` is ignored.
#[test]
fn judges_results_by_when_they_were_stored_after_sigkill() {
    on_each_version(|deployment| {
        let edits = [[
            PLANNER,
            "deadlineMs: 1800000, onTimeout: fail",
            "deadlineMs: 8000, onTimeout: partial",
        ]];
        let mut harness = PlantHarness::on_sqlite(deployment, &edits);
        harness.replace_leader();

        let killed = harness.serve();
        harness.wait_for_executor();
        let id = harness.start("inspect", "key");
        let [east, north, south] = PEERS.map(|peer| harness.approval(peer));
        harness.answer("east", &east);

        let voted = harness
            .wait_for(&id, "one peer has voted", |operation| operation["votes"]["succeeded"] == 1);
        drop(killed);
        harness.answer("north", &north);
        wait_past(voted["deadlineMs"].as_u64().unwrap() + 1);
        harness.answer("south", &south);

        let _executor = harness.serve();
        let operation = harness.wait_for(&id, "it is decided", |operation| {
            operation["state"] != "RUNNING" && operation["ignored"]["late"].is_u64()
        });
        assert_eq!(
            (&operation["state"], &operation["output"]),
            (&json!("PARTIAL"), &json!({"approvals": 2}))
        );
    });
}

/// A peer keeps its branch for as long as its worker pulls. When `east` stops, the second executor
/// gives the branch to `north` with fence 2, and ignores the result of `east`. The suspended first
/// executor must not change the decision when it resumes.
#[test]
fn fences_a_silent_peer_while_an_executor_is_stopped_past_the_lease() {
    on_each_version(|deployment| {
        let mut harness = PlantHarness::on_postgres(deployment, &[LEASES, ONE_ELIGIBLE].concat());
        harness.replace_leader();
        harness.answering.send_replace(false);
        let (first, east) = (harness.serve(), harness.worker("east"));
        harness.worker("north");
        harness.wait_for_executor();

        let id = harness.start("inspect", "first");
        let stale_approval = harness.approval("east");
        wait_past(
            harness.wait_for(&id, "it is shown", |_| true)["createdMs"].as_u64().unwrap()
                + PAST_ONE_LEASE_MS,
        );

        let renewed = harness.wait_for(&id, "it is shown", |_| true);
        assert_eq!(renewed["branches"][0]["attempt"], 1, "a pulling peer keeps its claim");

        first.signal(Signal::STOP);
        east.abort();
        let second = harness.serve();
        harness.wait_for(&id, "the branch moves", |operation| {
            operation["branches"][0]["peer"] == "north"
        });
        harness.answer("east", &stale_approval);

        let fenced = harness.wait_for(&id, "the old fence is ignored", |operation| {
            operation["ignored"]["stale"].is_u64()
        });
        assert_eq!(fenced["state"], "RUNNING");

        harness.answering.send_replace(true);
        let decided = harness.wait_for_success(&id);
        assert_eq!(
            (&decided["branches"][0]["result"]["peer"], &decided["branches"][0]["fence"]),
            (&json!("north"), &json!(2))
        );

        // The first executor resumes, and shows that it is running by finishing a new operation.
        drop(second);
        first.signal(Signal::CONT);
        harness.worker("east");
        harness.wait_for_success(&harness.start("inspect", "second"));

        let after = harness.wait_for_success(&id);
        assert_eq!(
            (&after["decidedMs"], &after["branches"]),
            (&decided["decidedMs"], &decided["branches"])
        );
    });
}

#[test]
fn keeps_its_votes_and_asks_again_after_the_broker_is_emptied() {
    on_each_version(|deployment| {
        let mut harness = PlantHarness::on_sqlite(deployment, &LEASES);
        let _executor = harness.serve();
        harness.worker("east");

        let id = harness.start("inspect", "key");
        let before = harness.wait_for(&id, "one peer has voted", |operation| {
            // The branches are in the order of `PEERS`, so `north` and `south` are still open.
            let dispatched = |index: usize| operation["branches"][index]["state"] == "DISPATCHED";
            operation["votes"]["succeeded"] == 1 && dispatched(1) && dispatched(2)
        });
        harness.nats.wipe();
        harness.provision();
        harness.lose_leader();

        // The stream has a request again only after a lease has expired.
        for peer in ["north", "south"] {
            assert!(harness.approval(peer)["attempt"].as_u64() > Some(1));
        }
        assert_eq!(harness.wait_for(&id, "it is shown", |_| true)["votes"]["succeeded"], 1);

        harness.worker("north");
        harness.worker("south");
        assert_eq!(harness.wait_for_success(&id)["branches"][0], before["branches"][0]);
    });
}

#[test]
fn two_executors_finish_each_pipeline_once_when_the_cluster_loses_its_leader() {
    with_nodes(3, |deployment| {
        let mut harness = PlantHarness::on_postgres(deployment, &[]);
        let _executors = [harness.serve(), harness.serve()];
        harness.answering.send_replace(false);
        harness.start_workers();

        let mut ids: Vec<_> = ["a", "b", "c"].map(|key| harness.start("approveSite", key)).into();
        harness.answering.send_replace(true);
        harness.lose_leader();
        ids.extend(["d", "e", "f"].map(|key| harness.start("approveSite", key)));
        for id in &ids {
            harness.wait_for_success(id);
        }

        // Six pipelines, each with three requests and one notice.
        assert_eq!((harness.stored_count("ask"), harness.stored_count("notice")), (18, 6));
    });
}
