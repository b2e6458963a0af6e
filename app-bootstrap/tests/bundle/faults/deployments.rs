//! A NATS operation must not lose a result or repeat a request when its *executor*, the process
//! that runs it, is stopped, reloaded or replaced by another version. Both `countersign serve` and
//! `countersign operation start` are executors. `serve` is not ready while a stream or consumer is
//! missing.
//!
//! The tests start three kinds of operation, each under an idempotency key:
//! - `inspect` asks three peers for approval. Its requests (`ask`) and their results are stored in
//!   the JetStream stream `CREW`, from which executors read results as the consumer `planner`.
//! - The pipeline `approveSite` runs `inspect`, and then a second step.
//! - The pipeline `planTwice` sends two Core NATS requests, one after the other. Only the process
//!   that has sent such a request can receive its reply.

use super::harness::{INPUT, PEERS, PlantHarness, Process, on_each_version};
use crate::server::{Message, until};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use testkit::service::app::get;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";

/// The harness's configuration file for the bundle as the test has edited it.
const CURRENT_PROFILE: &str = "direct";
/// The configuration file that `write_next_version` creates, whose bundle has a newer version.
const NEXT_PROFILE: &str = "next";

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;
const EXIT_OUTCOME_UNKNOWN: i32 = 11;

/// The HTTP statuses of `/readyz`.
const READY: &str = "200";
const UNREADY: &str = "503";

/// An `inspect` operation sends one request to each peer, and gets one result from each.
const REQUESTS_PER_INSPECTION: u64 = PEERS.len() as u64;

/// The positions of `planTwice`'s two requests among those that a [`Responder`] receives.
const FIRST_REQUEST: usize = 0;
const SECOND_REQUEST: usize = 1;

/// Longer than the 10 seconds that a stopping executor allows beyond its requests' timeouts.
const LATE_REPLY_DELAY: Duration = Duration::from_secs(11);

/// Declares the request `getPlan`, with its channel `plan` and its reply channel `inbox`.
const DECLARE_GET_PLAN: [&str; 3] = [
    PLANNER,
    "operations:\n",
    "  plan: {address: plans.next, messages: {plan: {payload: {$ref: '#/components/schemas/Verdict'}}}}\n  \
       inbox: {address: null, messages: {site: {payload: {$ref: '#/components/schemas/Site'}}}}\n\
     operations:\n  \
       getPlan: {action: send, channel: {$ref: '#/channels/plan'}, reply: {channel: {$ref: '#/channels/inbox'}}}\n",
];

/// Lists both new channels in the contract's NATS section.
const LIST_PLAN_CHANNELS: [&str; 3] = [
    PLANNER,
    "    notice: {parameters: {}}",
    "    notice: {parameters: {}}\n    plan: {parameters: {}}\n    inbox: {parameters: {}}",
];

/// Sends `getPlan` over Core NATS. Its timeout of five minutes outlasts every test.
const SEND_GET_PLAN_OVER_CORE_NATS: [&str; 3] = [
    PLANNER,
    "  streams:",
    "    getPlan: {publish: {api: core, confirmation: none}, requestReply: {routing: native-inbox, completion: first-response, timeoutMs: 300000}}\n  streams:",
];

/// Makes `getPlan` the second step of `approveSite`.
const END_APPROVE_SITE_WITH_GET_PLAN: [&str; 3] =
    [PLANNER, "{operation: sendNotice,", "{operation: getPlan,"];

/// Adds the pipeline `planTwice`. The payloads only have to fit the request's schema.
const DECLARE_PLAN_TWICE: [&str; 3] = [
    PLANNER,
    "  pipelines:\n",
    "  pipelines:\n    planTwice:\n      onFailure: stop\n      steps:\n        \
       - {operation: getPlan, bindings: {subject: {}, payload: {/approvals: {literal: 1}}}}\n        \
       - {operation: getPlan, bindings: {subject: {}, payload: {/approvals: {literal: 2}}}}\n",
];

/// The edits that give both pipelines their Core NATS requests to `plans.next`.
const PLAN_REQUEST_EDITS: [[&str; 3]; 5] = [
    DECLARE_GET_PLAN,
    LIST_PLAN_CHANNELS,
    SEND_GET_PLAN_OVER_CORE_NATS,
    END_APPROVE_SITE_WITH_GET_PLAN,
    DECLARE_PLAN_TWICE,
];

/// The command that starts `planTwice` and waits for it. Its key is fixed, so repeating it returns
/// the same operation's outcome.
const START_PLAN_TWICE: [&str; 5] =
    ["operation", "start", "planTwice", "--key=key", r#"--input={"approvals":0}"#];

/// The service behind `plans.next`. It leaves each request unanswered until the test replies.
struct Responder {
    connection: TcpStream,
    reply_subjects: Arc<Mutex<Vec<String>>>,
}

impl Responder {
    fn start(harness: &PlantHarness) -> Self {
        let mut connection = TcpStream::connect(("127.0.0.1", harness.nats.port())).unwrap();
        let subscribe = b"CONNECT {\"verbose\":false}\r\nSUB plans.next 1\r\nPING\r\n";
        connection.write_all(subscribe).unwrap();

        // The server's `PONG` shows that it has processed the subscription.
        let mut reader = BufReader::new(connection.try_clone().unwrap());
        assert!(reader.by_ref().lines().any(|line| line.unwrap() == "PONG"));

        let reply_subjects: Arc<Mutex<Vec<String>>> = Arc::default();
        let received = reply_subjects.clone();
        std::thread::spawn(move || {
            while let Some(message) = Message::read(&mut reader) {
                received.lock().unwrap().extend(message.reply);
            }
        });
        Self { connection, reply_subjects }
    }

    fn request_count(&self) -> usize {
        self.reply_subjects.lock().unwrap().len()
    }

    /// Waits for the request at this position in arrival order, and returns its reply subject.
    fn wait_for_request(&self, index: usize) -> String {
        until("the request arrives", || self.reply_subjects.lock().unwrap().get(index).cloned())
    }

    /// Waits for the request at this position, and replies with a site, as its schema requires.
    fn reply(&self, index: usize) {
        let subject = self.wait_for_request(index);
        let site = r#""hall""#;
        let reply = format!("PUB {subject} {}\r\n{site}\r\n", site.len());
        (&self.connection).write_all(reply.as_bytes()).unwrap();
    }
}

fn wait_for_exit_code(Process(child): &mut Process) -> Option<i32> {
    until("the process ends", || child.try_wait().unwrap()).code()
}

/// Runs a command with the current profile to its end, and returns its exit code.
fn run_command(harness: &PlantHarness, arguments: &[&str]) -> Option<i32> {
    wait_for_exit_code(&mut harness.spawn(CURRENT_PROFILE, arguments))
}

/// Stores a `planTwice` operation without waiting for it, and returns the command's exit code.
fn start_plan_twice_without_waiting(harness: &PlantHarness) -> Option<i32> {
    run_command(harness, &[&START_PLAN_TWICE[..], &["--no-wait"]].concat())
}

/// Waits until the result consumer has delivered `count` messages and awaits no acknowledgement.
fn wait_until_consumed(harness: &PlantHarness, count: u64) {
    until("the results are consumed", || {
        let info = harness.nats.answer("CONSUMER.INFO.CREW.planner", &json!({}));
        let idle = info["num_pending"] == 0 && info["num_ack_pending"] == 0;
        (idle && info["delivered"]["consumer_seq"].as_u64() >= Some(count)).then_some(())
    });
}

/// Two `operation start` commands share a store with several pipelines, and exit when their own
/// operations end. If they sent a pipeline's request, its reply would be lost with them, so `serve`
/// must send all those requests.
#[test]
fn commands_leave_the_requests_of_other_pipelines_to_serve() {
    // Each pipeline's request is one chance for a command to send it by mistake.
    const PIPELINES: usize = 8;

    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &PLAN_REQUEST_EDITS);
        let responder = Responder::start(&harness);
        let _serve = harness.serve();

        // The peers withhold their results until all three executors are running.
        harness.answering.send_replace(false);
        harness.start_workers();
        let ids: Vec<_> =
            (0..PIPELINES).map(|key| harness.start("approveSite", &key.to_string())).collect();

        let mut commands = ["--key=a", "--key=b"].map(|key| {
            let arguments = ["operation", "start", "inspect", key, "--input", INPUT];
            harness.spawn(CURRENT_PROFILE, &arguments)
        });
        let inspections = (PIPELINES + commands.len()) as u64;
        until("the commands are waiting", || {
            (harness.stored_count("ask") == inspections * REQUESTS_PER_INSPECTION).then_some(())
        });

        harness.answering.send_replace(true);
        for command in &mut commands {
            assert_eq!(wait_for_exit_code(command), Some(EXIT_SUCCESS));
        }

        // The commands have exited, so only `serve` can receive these replies.
        (0..PIPELINES).for_each(|index| responder.reply(index));
        for id in &ids {
            harness.wait_for_success(id);
        }
        assert_eq!(responder.request_count(), PIPELINES);
    });
}

#[test]
fn stopping_finishes_the_request_in_flight_and_leaves_the_next_step() {
    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &PLAN_REQUEST_EDITS);
        let responder = Responder::start(&harness);

        // An interrupted command waits for the first reply, and does not send the second request.
        let mut command = harness.spawn(CURRENT_PROFILE, &START_PLAN_TWICE);
        responder.wait_for_request(FIRST_REQUEST);
        command.signal(Signal::INT);
        harness.wait_for_log("waiting for steps in flight");
        responder.reply(FIRST_REQUEST);
        assert_eq!(wait_for_exit_code(&mut command), Some(EXIT_OUTCOME_UNKNOWN));
        assert_eq!(responder.request_count(), 1);

        // `serve` sends the second request. When it is stopped, it waits even for a late reply.
        let mut serve = harness.serve();
        responder.wait_for_request(SECOND_REQUEST);
        serve.signal(Signal::TERM);
        let stopped = Instant::now();
        until("the reply is late", || (stopped.elapsed() > LATE_REPLY_DELAY).then_some(()));
        responder.reply(SECOND_REQUEST);
        assert_eq!(wait_for_exit_code(&mut serve), Some(EXIT_SUCCESS));

        // The pipeline has succeeded, and each of its two requests was sent once.
        assert_eq!(run_command(&harness, &START_PLAN_TWICE), Some(EXIT_SUCCESS));
        assert_eq!(responder.request_count(), 2);
    });
}

#[test]
fn no_wait_leaves_a_request_to_serve_and_a_reload_does_not_interrupt_it() {
    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &PLAN_REQUEST_EDITS);
        let responder = Responder::start(&harness);
        assert_eq!(start_plan_twice_without_waiting(&harness), Some(EXIT_SUCCESS));
        assert_eq!(responder.request_count(), 0);

        // A changed setting makes `serve` replace its executor while the first request is in
        // flight. It logs every such reload as "secrets reloaded".
        let _serve = harness.serve();
        responder.wait_for_request(FIRST_REQUEST);
        harness.edit_profile(CURRENT_PROFILE, "[nats]", "[nats]\nretention = '1d'");
        harness.wait_for_log("secrets reloaded");
        responder.reply(FIRST_REQUEST);
        responder.reply(SECOND_REQUEST);

        // The pipeline has succeeded, and each of its two requests was sent once.
        assert_eq!(run_command(&harness, &START_PLAN_TWICE), Some(EXIT_SUCCESS));
        assert_eq!(responder.request_count(), 2);
    });
}

#[test]
fn a_second_signal_abandons_the_request_in_flight() {
    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &PLAN_REQUEST_EDITS);
        let responder = Responder::start(&harness);
        let mut serve = harness.serve();
        assert_eq!(start_plan_twice_without_waiting(&harness), Some(EXIT_SUCCESS));
        responder.wait_for_request(FIRST_REQUEST);

        // Signals in quick succession count as one, so this repeats the signal until `serve` ends.
        let status = until("serve ends", || {
            serve.signal(Signal::TERM);
            let Process(child) = &mut serve;
            child.try_wait().unwrap()
        });
        assert_eq!(status.code(), Some(EXIT_FAILURE));
    });
}

/// In a rolling deploy, an executor can receive the results of another bundle version's operations.
/// They must reach those operations without depending on redelivery, which `max_deliver: 3` limits.
#[test]
fn two_bundle_versions_share_a_result_consumer() {
    const OPERATIONS_PER_PHASE: u64 = 8;

    on_each_version(|deployment| {
        let few_redeliveries = [PLANNER, "max_deliver: 100", "max_deliver: 3"];
        let harness = PlantHarness::on_sqlite(deployment, &[few_redeliveries]);
        harness.write_next_version();
        let _new_executor = harness.spawn(NEXT_PROFILE, &["serve"]);
        harness.start_workers();
        let start_on_old_version = |key: u64| harness.start("inspect", &key.to_string());

        // In the first phase, the new version alone receives the old version's results.
        let mut ids: Vec<_> = (0..OPERATIONS_PER_PHASE).map(start_on_old_version).collect();
        wait_until_consumed(&harness, OPERATIONS_PER_PHASE * REQUESTS_PER_INSPECTION);
        let _old_executor = harness.serve();
        harness.wait_for_success(&ids[0]);

        // In the second phase, both versions run, and each has operations of its own.
        ids.extend((OPERATIONS_PER_PHASE..2 * OPERATIONS_PER_PHASE).map(start_on_old_version));
        let arguments = ["operation", "start", "inspect", "--key=a", "--input", INPUT];
        let mut new_command = harness.spawn(NEXT_PROFILE, &arguments);
        assert_eq!(wait_for_exit_code(&mut new_command), Some(EXIT_SUCCESS));

        // `ignored` counts the results that an operation has discarded, by reason.
        for id in &ids {
            assert_eq!(harness.wait_for_success(id)["ignored"], json!({}));
        }
    });
}

/// Another executor acknowledges the three results, so the JetStream consumer never delivers them
/// again. At the deadline, the right executor reads them from the stream before it decides.
#[test]
fn results_that_the_consumer_lost_count_at_the_deadline() {
    on_each_version(|deployment| {
        let short_deadline = [PLANNER, "deadlineMs: 1800000", "deadlineMs: 8000"];
        let no_recovery_grace = [PLANNER, "recoveryGraceMs: 600000", "recoveryGraceMs: 0"];
        let harness = PlantHarness::on_sqlite(deployment, &[short_deadline, no_recovery_grace]);

        // With another store, this executor discards every result.
        harness.write_next_version();
        harness.edit_profile(NEXT_PROFILE, "[nats]", "[nats]\nstate-file = 'other.db'");
        let unrelated_executor = harness.spawn(NEXT_PROFILE, &["serve"]);
        harness.wait_for_executor();

        let id = harness.start("inspect", "key");
        for peer in PEERS {
            harness.answer(peer, &harness.approval(peer));
        }

        wait_until_consumed(&harness, REQUESTS_PER_INSPECTION);
        drop(unrelated_executor);
        let _serve = harness.serve();
        assert_eq!(harness.wait_for_success(&id)["output"], json!({"approvals": PEERS.len()}));
    });
}

#[test]
fn readiness_fails_while_a_stream_or_consumer_is_deleted() {
    on_each_version(|deployment| {
        let (harness, [port]) =
            (PlantHarness::on_sqlite(deployment, &[]), testkit::ports::reserve());
        let address = format!("127.0.0.1:{port}");
        let listen = format!("metrics.listen = '{address}'\n[nats]");
        harness.edit_profile(CURRENT_PROFILE, "[nats]", &listen);

        let wait_for_readyz = |status: &str| {
            until("the readiness changes", || {
                // A response starts with `HTTP/1.1 STATUS`.
                get(&address, "/readyz")
                    .filter(|response| response.split(' ').nth(1) == Some(status))
            });
        };

        let _serve = harness.serve();
        wait_for_readyz(READY);

        // Each JetStream API call deletes one resource: the executor's consumer, a peer's consumer
        // or the stream. `provision` then creates it again.
        for (delete_call, expected_log) in [
            ("CONSUMER.DELETE.CREW.planner", "consumer planner of"),
            ("CONSUMER.DELETE.CREW.worker-east", "consumer worker-east of"),
            ("STREAM.DELETE.CREW", "\"stream CREW does not exist"),
        ] {
            let deleted: Value = harness.nats.answer(delete_call, &json!({}));
            assert_eq!(deleted["success"], true, "{deleted}");
            wait_for_readyz(UNREADY);
            harness.wait_for_log(expected_log);
            harness.provision();
            wait_for_readyz(READY);
        }

        // The same process still runs operations on the recreated resources.
        harness.start_workers();
        harness.wait_for_success(&harness.start("approveSite", "key"));
    });
}
