//! `countersign operation` and `serve` run NATS operations without Kafka or PostgreSQL, once per
//! idempotency key. The interaction `inspect` asks three peers (one branch each) and needs two
//! approvals. The pipeline `approveSite` runs it and then publishes a notice, and `getPlan` is a
//! single request. The peers are `ada`, `bob` and `cyd`.
//!
//! A `Site` is an edited copy of the example, with its own NATS server. `site.operation` and
//! `site.json` run `countersign operation`, and assert the exit code in their first argument.

mod admission;
mod connections;
mod outcomes;
mod server;
mod site;
mod subjects;

pub(crate) use site::Serve;

use crate::server::until;
use crate::{EXIT_INDETERMINATE, EXIT_REJECTED, bundle, capture};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use site::{Site, get};
use std::process::Stdio;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const WORKER: &str = "worker/asyncapi/asyncapi.yaml";

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

/// `op` and 64 hexadecimal digits.
const OPERATION_ID_LENGTH: usize = 66;

/// An operation's input: the group of peers to ask, and the site that they should approve.
const INPUT: &str = r#"{"crew":"day","site":"hall 7"}"#;

/// Makes `inspect` use Core NATS and keep its state in memory, so that no other process knows of
/// it.
const IN_MEMORY: [[&str; 3]; 6] = [
    [
        PLANNER,
        "mode: durable-per-recipient, state: durable, restart: resume",
        "mode: online-best-effort, state: memory, restart: fail-unknown",
    ],
    [PLANNER, "offline: include", "offline: exclude"],
    [
        PLANNER,
        "{api: jetstream, confirmation: stream-ack, stream: crew}",
        "{api: core, confirmation: none}",
    ],
    [PLANNER, "{api: jetstream, consumer: answers}", "{api: core}"],
    [WORKER, "{api: jetstream, consumer: asks}", "{api: core}"],
    [WORKER, "  consumers:\n    asks:", "  # asks:"],
];

/// Adds the Core NATS request `getPlan`, which sends a site's name to `plans.PEER` and expects a
/// reply of the form `{"approvals": INTEGER}`.
const REQUEST: [[&str; 3]; 3] = [
    [
        PLANNER,
        "operations:\n",
        "  plan: {address: 'plans.{peer}', parameters: {peer: {}}, messages: {site: {payload: {$ref: '#/components/schemas/Site'}}}}\n  \
           inbox: {address: null, messages: {verdict: {payload: {$ref: '#/components/schemas/Verdict'}}}}\n\
         operations:\n  \
           getPlan: {action: send, channel: {$ref: '#/channels/plan'}, reply: {channel: {$ref: '#/channels/inbox'}}}\n",
    ],
    [
        PLANNER,
        "    notice: {parameters: {}}",
        "    notice: {parameters: {}}\n    plan: {parameters: {peer: Peer}}\n    inbox: {parameters: {}}",
    ],
    [
        PLANNER,
        "  streams:",
        "    getPlan: {publish: {api: core, confirmation: none}, requestReply: {routing: native-inbox, completion: first-response, timeoutMs: 60000}}\n  streams:",
    ],
];

/// Two of the three peers answer, and they approve only `hall 7`. The state ends with the command's
/// process, so a later `show` reports `INDETERMINATE`, and `--no-wait` is rejected.
#[test]
fn runs_an_in_memory_interaction_and_a_pipeline_over_core_nats() {
    let site = Site::new(&IN_MEMORY);
    site.respond("crew.*.ask", |mut ask, _| {
        let peer = ask["peer"].as_str().filter(|peer| *peer != "cyd")?.to_owned();
        ask["approved"] = (ask.as_object_mut()?.remove("site")? == "hall 7").into();
        Some((format!("crew.{peer}.answer"), ask))
    });

    let done = site.json(EXIT_SUCCESS, &["start", "inspect", "--key", "a", "--input", INPUT]);
    assert_eq!((&done["output"], &done["durable"]), (&json!({"approvals": 2}), &json!(false)));
    assert_eq!(
        site.json(EXIT_INDETERMINATE, &["show", done["id"].as_str().unwrap()])["state"],
        "INDETERMINATE"
    );

    let refused = site.operation(
        EXIT_FAILURE,
        &["start", "inspect", "--key", "b", "--input", &INPUT.replace('7', "8")],
    );
    assert!(refused.out.contains(": FAILED, 0 of 3 succeeded, 2 needed"), "{}", refused.out);

    let pipeline =
        site.operation(EXIT_SUCCESS, &["start", "approveSite", "--key", "c", "--input", INPUT]).out;
    assert!(
        pipeline.contains("step 1, inspect: SUCCEEDED, 2 of 3 succeeded, 2 needed"),
        "{pipeline}"
    );
    assert!(pipeline.contains("step 2, sendNotice: SUCCEEDED"), "{pipeline}");

    let detached = site.operation(
        EXIT_REJECTED,
        &["start", "approveSite", "--key", "d", "--input", INPUT, "--no-wait"],
    );
    assert!(detached.err.contains("remove --no-wait"), "{}", detached.err);
}

/// The key `early` fails because no service listens yet. Repeating it returns that stored failure,
/// although a new request would now succeed. Reusing a key with another input is rejected.
#[test]
fn a_request_prints_its_reply_and_is_sent_once_per_key() {
    let site = Site::new(&REQUEST);
    let start = |key, input| {
        ["start", "getPlan", "--key", key, "--input", input, "--parameter", "peer=ada"]
    };
    assert_eq!(site.json(EXIT_FAILURE, &start("early", "\"hall\""))["state"], "FAILED");

    // The service gives a valid reply for `hall`, and an invalid one for any other site.
    site.respond("plans.ada", |site, reply| {
        Some((reply?, if site == "hall" { json!({"approvals": 4}) } else { json!([]) }))
    });
    assert_eq!(site.json(EXIT_FAILURE, &start("early", "\"hall\""))["state"], "FAILED");
    assert_eq!(
        site.json(EXIT_SUCCESS, &start("good", "\"hall\""))["output"],
        json!({"approvals": 4})
    );
    assert!(
        site.operation(EXIT_FAILURE, &start("bad", "\"yard\""))
            .out
            .contains("the first response is invalid")
    );

    // A used key with another input, an input that is not a string, and one that is not JSON.
    for (arguments, code) in [
        (start("good", "\"yard\""), "RUN_KEY_REUSED"),
        (start("new", "7"), "RUN_INPUT"),
        (start("new", "{"), "RUN_INPUT"),
    ] {
        assert!(site.operation(EXIT_REJECTED, &arguments).err.contains(code), "{arguments:?}");
    }
}

/// The linked responder declares a string as its reply, which fails only `check` and `init`. The
/// service that answers sends what the planner expects.
#[test]
fn a_request_with_a_dot_in_its_id_runs_although_its_link_has_a_wrong_reply() {
    let responder = "  plan: {address: 'plans.{peer}', parameters: {peer: {}}, messages: {site: {payload: {type: string}}}}\n  \
           inbox: {address: null, messages: {verdict: {payload: {type: string}}}}\n\
         operations:\n  \
           onPlan: {action: receive, channel: {$ref: '#/channels/plan'}, reply: {channel: {$ref: '#/channels/inbox'}}}\n";
    let profile = "    plan: {parameters: {peer: Peer}}\n    inbox: {parameters: {}}\n  \
        operations:\n    onPlan: {subscribe: {api: core}}\n";
    let link = "  links:\n    - {send: plan.get, receive: {contract: worker, operation: onPlan}}\n";
    let edits = [
        // An edit replaces one occurrence, and the contract names `getPlan` twice.
        [PLANNER, "getPlan", "plan.get"],
        [PLANNER, "getPlan", "plan.get"],
        [PLANNER, "  links:\n", link],
        [WORKER, "  operations:\n", profile],
        [WORKER, "operations:\n", responder],
    ];
    let site = Site::new(&[&REQUEST[..], &edits].concat());

    for command in ["check", "init"] {
        let refused = bundle(&site.plant, &[command, "plant"]);
        assert_eq!(refused.code, Some(1));
        assert!(refused.out.contains("LINK_REPLY"), "{}", refused.out);
    }

    site.respond("plans.ada", |_, reply| Some((reply?, json!({"approvals": 4}))));
    let start = ["start", "plan.get", "--key=a", "--input=\"hall\"", "--parameter=peer=ada"];
    assert_eq!(site.json(EXIT_SUCCESS, &start)["output"], json!({"approvals": 4}));
}

#[test]
fn serve_follows_revocations_and_operations_can_be_listed_and_cancelled() {
    let site = Site::new(&[]);
    site.provision();
    let [port] = testkit::ports::reserve();
    let listen = format!("[metrics]\nlisten = '127.0.0.1:{port}'");
    site.configure(&listen);
    let mut serve = Serve(site.command(&["serve"]).stderr(Stdio::null()).spawn().unwrap());
    until("serve is ready", || get(port, "/readyz"));

    let [first, second] = ["a", "b"].map(|key| {
        let started = site
            .json(EXIT_SUCCESS, &["start", "inspect", "--key", key, "--input", INPUT, "--no-wait"]);
        started["id"].as_str().unwrap().to_owned()
    });
    until("the requests are published", || {
        site.operation(EXIT_SUCCESS, &["show", &first])
            .out
            .contains("branch cyd: DISPATCHED")
            .then_some(())
    });

    // The list starts with the newest operation, and prints the option for its next page.
    let page = site.operation(EXIT_SUCCESS, &["list", "--limit", "1"]);
    assert!(
        page.out.starts_with(&second) && page.err.contains(&format!("--after {second}")),
        "{}{}",
        page.out,
        page.err
    );
    assert_eq!(site.json(EXIT_SUCCESS, &["list", "--after", &second])["id"], first);

    assert_eq!(site.json(EXIT_SUCCESS, &["cancel", &second])["state"], "CANCELLED");

    // With two of the three peers revoked, the first operation cannot get its two approvals.
    site.configure(&format!("revoked = ['ada', 'bob']\n{listen}"));
    let failed = until("the quorum is impossible", || {
        Some(site.json(EXIT_SUCCESS, &["show", &first]))
            .filter(|operation| operation["state"] == "FAILED")
    });
    assert_eq!(
        [0, 1, 2].map(|index| &failed["branches"][index]["state"]),
        ["REVOKED", "REVOKED", "DISPATCHED"]
    );
    assert_eq!(site.json(EXIT_REJECTED, &["cancel", &first])["state"], "FAILED");
    assert_eq!(site.json(EXIT_SUCCESS, &["list", "--state", "cancelled"])["id"], second);

    kill_process(Pid::from_child(&serve.0), Signal::TERM).unwrap();
    assert!(serve.0.wait().unwrap().success());
    let shown = capture(&mut site.command(&["config", "show"])).out;
    assert!(
        shown.contains("nats.revoked = [\"ada\", \"bob\"]") && !shown.contains("kafka"),
        "{shown}"
    );
}

#[test]
fn serve_starts_quietly_explains_invalid_results_and_exports_metrics() {
    let (site, [port]) = (Site::new(&[]), testkit::ports::reserve());
    site.provision();
    site.configure(&format!("[metrics]\nlisten = '127.0.0.1:{port}'"));

    let _serve = site.spawn(&["serve"]);
    let started =
        site.json(EXIT_SUCCESS, &["start", "inspect", "--key", "a", "--input", INPUT, "--no-wait"]);
    let id = started["id"].as_str().unwrap();
    let answer = |peer: &str, approved: Value| {
        let answer = json!({"op": id, "branch": peer, "attempt": 1, "peer": peer, "fence": 1, "approved": approved});
        site.nats.request(&format!("crew.{peer}.answer"), &answer.to_string());
    };

    // Three invalid results, whose content (`secret`) must not reach the log: a wrong type, text
    // that is not JSON, and missing fields. Two valid approvals then decide the operation.
    answer("bob", json!("secret"));
    site.nats.request("crew.cyd.answer", "secret");
    site.nats.request("crew.ada.answer", r#"{"approved":"secret"}"#);
    answer("ada", json!(true));
    answer("cyd", json!(true));

    let log = site.wait_for_log("operation decided");
    let shown = site.operation(EXIT_SUCCESS, &["show", id]).out;
    assert!(
        shown.contains(
            "last invalid result: peer bob: at /approved: the value is not of type \"boolean\""
        ),
        "{shown}"
    );

    let warnings: Vec<_> = log.lines().filter(|line| !line.contains(" INFO ")).collect();
    assert_eq!(warnings.len(), 3, "{log}");
    for (peer, violation) in
        [("bob", "at /approved"), ("cyd", "the payload is not JSON"), ("ada", "at /op")]
    {
        let fields = format!("peer=\"{peer}\" violation=\"{violation}");
        assert!(log.contains(&fields), "{log}");
    }

    for absent in ["secret", "event: connected", "connected successfully"] {
        assert!(!log.contains(absent), "{log}");
    }

    for line in [
        "countersign_nats_ready 1",
        "countersign_nats_operations_total{name=\"inspect\",outcome=\"SUCCEEDED\"} 1",
        "countersign_nats_ignored_results_total{reason=\"invalid\"} 3",
    ] {
        until(line, || get(port, "/metrics").filter(|page| page.contains(line)));
    }

    // A prefix of an id does not find the operation.
    for command in ["show", "cancel"] {
        let prefix = site.operation(EXIT_REJECTED, &[command, &id[..10]]);
        assert!(prefix.out.is_empty() && prefix.err.contains("not found"), "{}", prefix.err);
    }
}

#[test]
fn start_prints_the_id_while_it_waits() {
    let site = Site::new(&REQUEST);
    site.provision();
    site.respond("plans.ada", |_, _| None);

    for arguments in [
        &["inspect", "--key=a", "--input", INPUT][..],
        &["getPlan", "--key=b", "--input=\"hall\"", "--parameter=peer=ada"],
    ] {
        let _waiting = site.spawn(&[&["operation", "start"], arguments].concat());
        let log = site.wait_for_log("waiting for ");
        let id = log.split_whitespace().find(|word| word.len() == OPERATION_ID_LENGTH).unwrap();
        assert_eq!(site.json(EXIT_SUCCESS, &["show", id])["state"], "RUNNING");
    }
}

/// Repeating a key on one store sends nothing. On another store it is a new operation, whose three
/// requests JetStream must not drop as duplicates of the first three.
#[test]
fn a_key_runs_again_on_another_store_within_the_duplicate_window() {
    let site = Site::new(&[]);
    site.provision();
    for (store, requests) in [("one", 3), ("one", 3), ("other", 6)] {
        site.configure(&format!("state-file = '{store}.db'"));
        site.operation(
            EXIT_SUCCESS,
            &["start", "inspect", "--key", "a", "--input", INPUT, "--no-wait"],
        );
        let stream = site.nats.answer("STREAM.INFO.CREW", &json!({}));
        assert_eq!(stream["state"]["messages"], requests);
    }
}

/// Even if the whole payload comes from the caller's input, the executor sets the fields that match
/// a result to its request.
#[test]
fn a_bound_parent_does_not_let_the_caller_choose_the_correlation_fields() {
    let separately = "{/op: {input: operationId}, /branch: {branch: id}, /attempt: {branch: attempt}, \
                      /peer: {branch: peerId}, /fence: {branch: fence}, /site: {input: site}}";
    let site = Site::new(&[
        [PLANNER, separately, "{'': {input: site}}"],
        [
            PLANNER,
            "argument, schema: '#/components/schemas/Site'",
            "argument, schema: '#/components/schemas/Ask'",
        ],
    ]);
    site.provision();

    let forged = json!({ "op": "another", "branch": "x", "attempt": 7, "peer": "x", "fence": 7, "site": "hall 7" });
    let input = json!({ "crew": "day", "site": forged }).to_string();
    let started = site
        .json(EXIT_SUCCESS, &["start", "inspect", "--key", "k", "--input", &input, "--no-wait"]);
    let stored =
        site.nats.answer("STREAM.MSG.GET.CREW", &json!({ "last_by_subj": "crew.ada.ask" }));
    let encoded = stored["message"]["data"].as_str().unwrap();
    let request = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, encoded).unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&request).unwrap(),
        json!({ "op": started["id"], "branch": "ada", "attempt": 1, "peer": "ada", "fence": 1, "site": "hall 7" })
    );

    // The check accepts such a binding, with one warning.
    let checked = capture(&mut site.command(&["bundle", "check", "plant"]));
    assert_eq!(
        (checked.code, checked.err.matches("BINDING_CORRELATION").count()),
        (Some(0), 1),
        "{}",
        checked.err
    );
}
