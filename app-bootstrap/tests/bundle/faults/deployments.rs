//! A NATS operation must not lose a result or repeat a request when its executor (`serve` or
//! `operation start`) is stopped, reloaded or replaced by another version. `serve` is not ready
//! while a stream or consumer is missing. The operation `inspect` asks three peers for approval.
//!
//! An edit `["P", old, new]` changes the planner's contract in a copy of `examples/plant`.

use super::harness::{INPUT, PEERS, PlantHarness, Process, on_each_version};
use crate::server::{Message, until};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use testkit::service::app::get;

/// The HTTP statuses of `/readyz`.
const READY: &str = "200";
const UNREADY: &str = "503";

/// The pipeline `approveSite` ends with a request, and `planTwice` is two requests.
const REQUESTS: [[&str; 3]; 5] = [
    [
        "P",
        "operations:\n",
        "  plan: {address: plans.next, messages: {plan: {payload: {$ref: '#/components/schemas/Verdict'}}}}\n  \
           inbox: {address: null, messages: {site: {payload: {$ref: '#/components/schemas/Site'}}}}\n\
         operations:\n  \
           getPlan: {action: send, channel: {$ref: '#/channels/plan'}, reply: {channel: {$ref: '#/channels/inbox'}}}\n",
    ],
    [
        "P",
        "    notice: {parameters: {}}",
        "    notice: {parameters: {}}\n    plan: {parameters: {}}\n    inbox: {parameters: {}}",
    ],
    [
        "P",
        "  streams:",
        "    getPlan: {publish: {api: core, confirmation: none}, requestReply: {routing: native-inbox, completion: first-response, timeoutMs: 300000}}\n  streams:",
    ],
    ["P", "{operation: sendNotice,", "{operation: getPlan,"],
    [
        "P",
        "  pipelines:\n",
        "  pipelines:\n    planTwice:\n      onFailure: stop\n      steps:\n        \
           - {operation: getPlan, bindings: {subject: {}, payload: {/approvals: {literal: 1}}}}\n        \
           - {operation: getPlan, bindings: {subject: {}, payload: {/approvals: {literal: 2}}}}\n",
    ],
];

const PLAN_TWICE: [&str; 5] =
    ["operation", "start", "planTwice", "--key=key", r#"--input={"approvals":0}"#];

/// Holds the requests to `plans.next` until the test replies.
struct Responder {
    connection: TcpStream,
    inboxes: Arc<Mutex<Vec<String>>>,
}

impl Responder {
    fn start(harness: &PlantHarness) -> Self {
        let mut connection = TcpStream::connect(("127.0.0.1", harness.nats.port())).unwrap();
        let subscribe = b"CONNECT {\"verbose\":false}\r\nSUB plans.next 1\r\nPING\r\n";
        connection.write_all(subscribe).unwrap();
        let mut reader = BufReader::new(connection.try_clone().unwrap());
        assert!(reader.by_ref().lines().any(|line| line.unwrap() == "PONG"));

        let inboxes: Arc<Mutex<Vec<String>>> = Arc::default();
        let received = inboxes.clone();
        std::thread::spawn(move || {
            while let Some(message) = Message::read(&mut reader) {
                received.lock().unwrap().extend(message.reply);
            }
        });
        Self { connection, inboxes }
    }

    fn count(&self) -> usize {
        self.inboxes.lock().unwrap().len()
    }

    /// Waits for the request at this position, and returns its reply subject.
    fn received(&self, index: usize) -> String {
        until("the request arrives", || self.inboxes.lock().unwrap().get(index).cloned())
    }

    fn reply(&self, index: usize) {
        let reply = format!("PUB {} 6\r\n\"hall\"\r\n", self.received(index));
        (&self.connection).write_all(reply.as_bytes()).unwrap();
    }
}

fn exit_code(process: &mut Process) -> Option<i32> {
    until("the process ends", || process.0.try_wait().unwrap()).code()
}

/// Waits until the result consumer has delivered `count` messages and awaits no acknowledgement.
fn wait_until_consumed(harness: &PlantHarness, count: u64) {
    until("the results are consumed", || {
        let info = harness.nats.answer("CONSUMER.INFO.CREW.planner", &json!({}));
        let idle = info["num_pending"] == 0 && info["num_ack_pending"] == 0;
        (idle && info["delivered"]["consumer_seq"].as_u64() >= Some(count)).then_some(())
    });
}

/// Two `operation start` commands share a store with eight pipelines, and exit when their own
/// operations end. If they sent a pipeline's request, its reply would be lost with them, so `serve`
/// must send all eight.
#[test]
fn commands_leave_the_requests_of_other_pipelines_to_serve() {
    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &REQUESTS);
        let (responder, _serve) = (Responder::start(&harness), harness.serve());
        harness.answering.send_replace(false);
        harness.start_workers();
        let ids: Vec<_> =
            (0..8).map(|key| harness.start("approveSite", &key.to_string())).collect();

        let mut commands = ["--key=a", "--key=b"].map(|key| {
            let arguments = ["operation", "start", "inspect", key, "--input", INPUT];
            harness.spawn("direct", &arguments)
        });
        until("the commands are waiting", || {
            // Ten operations with three requests each.
            (harness.stored_count("ask") == 30).then_some(())
        });

        harness.answering.send_replace(true);
        for command in &mut commands {
            assert_eq!(exit_code(command), Some(0));
        }

        (0..8).for_each(|index| responder.reply(index));
        for id in &ids {
            harness.wait_for_success(id);
        }
        assert_eq!(responder.count(), 8);
    });
}

#[test]
fn stopping_finishes_the_request_in_flight_and_leaves_the_next_step() {
    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &REQUESTS);
        let responder = Responder::start(&harness);
        let mut command = harness.spawn("direct", &PLAN_TWICE);
        responder.received(0);
        command.signal(Signal::INT);
        harness.wait_for_log("waiting for steps in flight");
        responder.reply(0);

        // Exit code 11: the outcome is not known yet.
        assert_eq!((exit_code(&mut command), responder.count()), (Some(11), 1));

        let mut serve = harness.serve();
        responder.received(1);
        serve.signal(Signal::TERM);

        // Longer than the shutdown timeout of an executor without requests.
        let stopped = Instant::now();
        until("the reply is late", || (stopped.elapsed() > Duration::from_secs(11)).then_some(()));
        responder.reply(1);
        assert_eq!(exit_code(&mut serve), Some(0));
        assert_eq!(exit_code(&mut harness.spawn("direct", &PLAN_TWICE)), Some(0));
        assert_eq!(responder.count(), 2);
    });
}

#[test]
fn no_wait_leaves_a_request_to_serve_and_a_reload_does_not_interrupt_it() {
    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &REQUESTS);
        let responder = Responder::start(&harness);
        let mut command = harness.spawn("direct", &[&PLAN_TWICE[..], &["--no-wait"]].concat());
        assert_eq!((exit_code(&mut command), responder.count()), (Some(0), 0));

        let _serve = harness.serve();
        responder.received(0);
        harness.edit_profile("direct", "[nats]", "[nats]\nretention = '1d'");
        harness.wait_for_log("secrets reloaded");
        (0..2).for_each(|index| responder.reply(index));
        assert_eq!(exit_code(&mut harness.spawn("direct", &PLAN_TWICE)), Some(0));
        assert_eq!(responder.count(), 2);
    });
}

#[test]
fn a_second_signal_abandons_the_request_in_flight() {
    on_each_version(|deployment| {
        let harness = PlantHarness::on_sqlite(deployment, &REQUESTS);
        let (responder, mut serve) = (Responder::start(&harness), harness.serve());
        let mut command = harness.spawn("direct", &[&PLAN_TWICE[..], &["--no-wait"]].concat());
        assert_eq!(exit_code(&mut command), Some(0));
        responder.received(0);
        let status = until("serve ends", || {
            serve.signal(Signal::TERM);
            serve.0.try_wait().unwrap()
        });
        assert_eq!(status.code(), Some(1));
    });
}

/// In a rolling deploy, an executor can receive the results of another bundle version's operations.
/// They must reach those operations without depending on redelivery, which `max_deliver: 3` limits.
#[test]
fn two_bundle_versions_share_a_result_consumer() {
    on_each_version(|deployment| {
        let harness =
            PlantHarness::on_sqlite(deployment, &[["P", "max_deliver: 100", "max_deliver: 3"]]);
        harness.write_next_version();
        let _new = harness.spawn("next", &["serve"]);
        harness.start_workers();
        let start = |key: u32| harness.start("inspect", &key.to_string());

        // The new version alone receives the first results.
        let mut ids: Vec<_> = (0..8).map(start).collect();
        wait_until_consumed(&harness, 24);
        let _old = harness.serve();
        harness.wait_for_success(&ids[0]);
        ids.extend((8..16).map(start));
        let arguments = ["operation", "start", "inspect", "--key=a", "--input", INPUT];
        assert_eq!(exit_code(&mut harness.spawn("next", &arguments)), Some(0));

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
        let edits = [
            ["P", "deadlineMs: 1800000", "deadlineMs: 8000"],
            ["P", "recoveryGraceMs: 600000", "recoveryGraceMs: 0"],
        ];
        let harness = PlantHarness::on_sqlite(deployment, &edits);

        // With another store, this executor discards every result.
        harness.write_next_version();
        harness.edit_profile("next", "[nats]", "[nats]\nstate-file = 'other.db'");
        let other = harness.spawn("next", &["serve"]);
        harness.wait_for_executor();

        let id = harness.start("inspect", "key");
        for peer in PEERS {
            harness.answer(peer, &harness.approval(peer));
        }

        wait_until_consumed(&harness, 3);
        drop(other);
        let _serve = harness.serve();
        assert_eq!(harness.wait_for_success(&id)["output"], json!({"approvals": 3}));
    });
}

#[test]
fn readiness_fails_while_a_stream_or_consumer_is_deleted() {
    on_each_version(|deployment| {
        let (harness, [port]) =
            (PlantHarness::on_sqlite(deployment, &[]), testkit::ports::reserve());
        let address = format!("127.0.0.1:{port}");
        let listen = format!("metrics.listen = '{address}'\n[nats]");
        harness.edit_profile("direct", "[nats]", &listen);

        let wait_for_readyz = |status: &str| {
            until("the readiness changes", || {
                get(&address, "/readyz").filter(|page| page.split(' ').nth(1) == Some(status))
            });
        };

        let _serve = harness.serve();
        wait_for_readyz(READY);
        for (call, name) in [
            ("CONSUMER.DELETE.CREW.planner", "consumer planner of"),
            ("CONSUMER.DELETE.CREW.worker-east", "consumer worker-east of"),
            ("STREAM.DELETE.CREW", "\"stream CREW does not exist"),
        ] {
            let deleted: Value = harness.nats.answer(call, &json!({}));
            assert_eq!(deleted["success"], true, "{deleted}");
            wait_for_readyz(UNREADY);
            harness.wait_for_log(name);
            harness.provision();
            wait_for_readyz(READY);
        }

        harness.start_workers();
        harness.wait_for_success(&harness.start("approveSite", "key"));
    });
}
