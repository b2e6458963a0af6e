//! A NATS pipeline runs each step at most once, and only after the previous one succeeded, also
//! across restarts. `notify` runs `inspect`, which asks three peers, and then publishes their
//! approval count as a notice. `quote` is a single request, which its first response decides; times
//! are virtual milliseconds.
//!
//! `approve_request(n)` answers the `n`th published request (an `ask`), and `show_after(ms, id)`
//! lets time pass and reads the operation. The number passed to `restart`, `kill` and `spawn` is an
//! executor process; calls go to process 0. A *transform* plug-in computes a step's input.
//!
//! `start` always uses the same idempotency key, so repeating it returns the same operation. `wait`
//! runs the operation to its end, and `rejection` returns the error of a start that must fail.
//! `inspect(mode)` sets which results decide it: `TWO_THIRDS` needs two of the three approvals.

use crate::contract::*;
use crate::harness::{ExecutorHarness, site_input};
use crate::scheduler::lock;
use nats_core::definition::{Action, Binding, Bindings, Step};
use nats_core::interaction::CompletionMode as Mode;
use nats_core::ports::Response;
use nats_core::{Invocation, Operation};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The index of the step of `notify` that publishes the notice.
const NOTICE_STEP: usize = 1;
/// How long `quote` waits for its reply.
const REPLY_TIMEOUT_MS: u64 = 1_000;

/// The states of the steps that have started.
fn steps(operation: &Operation) -> Vec<&str> {
    operation.steps.iter().map(|step| step.state.as_str()).collect()
}

fn quote(key: &str) -> Invocation {
    let mut invocation = Invocation::new("quote", key, json!("hall 7"));
    invocation.parameters.insert("peer".into(), "ada".into());
    invocation
}

#[test]
fn a_pipeline_passes_its_output_on_across_a_restart() {
    let mut harness = ExecutorHarness::new(inspect(TWO_THIRDS));
    let id = harness.start("notify", site_input());
    harness.approve_request(0);
    harness.pass(100);
    harness.restart(0);
    assert_eq!(harness.start("notify", site_input()), id);
    harness.approve_request(2);
    assert_eq!(steps(&harness.wait(&id)), ["SUCCEEDED"; 2]);
    assert_eq!(harness.published("notice"), [json!({"approvals": 2, "run": id})]);
    assert_eq!(harness.published("ask").len(), 3);
}

/// One approval by the deadline is only a partial result.
#[test]
fn a_partial_step_stops_the_pipeline() {
    let mut harness = ExecutorHarness::new(
        inspect(TWO_THIRDS).with(|interaction| interaction.rule.partial_on_timeout = true),
    );
    let id = harness.start("notify", site_input());
    harness.approve_request(0);
    let done = harness.wait(&id);
    assert_eq!(
        (done.state(), done.reason.as_deref()),
        ("PARTIAL", Some("step 1 (inspect): the deadline passed"))
    );
    assert!(harness.published("notice").is_empty());
}

#[test]
fn wait_for_settled_delays_the_next_step() {
    let mut harness = ExecutorHarness::new(
        inspect(Mode::FirstSuccess).with_results(|results| results.wait_for_settled = true),
    );
    let id = harness.start("notify", site_input());
    harness.approve_request(0);
    // The first approval decides `inspect`, but it is settled only when all peers have answered.
    assert_eq!(steps(&harness.show_after(2_000, &id)), ["RUNNING"]);

    (1..3).for_each(|request| harness.approve_request(request));
    assert_eq!(harness.show_after(200, &id).state(), "SUCCEEDED");
    assert_eq!(
        harness.published("notice")[0]["approvals"],
        1,
        "the output is fixed at the decision"
    );
}

#[test]
fn a_transform_feeds_the_next_step_and_an_invalid_payload_fails_it() {
    for (approvals, state) in [(json!(10), "SUCCEEDED"), (json!("ten"), "FAILED")] {
        let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess));
        harness.setup.contract.pipelines.get_mut("notify").unwrap()[NOTICE_STEP].input_adapter =
            Some(adapter("scale.v1"));

        // The pipeline is rejected until the transform is registered.
        harness.restart(0);
        assert!(harness.rejection("notify", site_input()).starts_with("RUN_UNSUPPORTED"));

        harness
            .setup
            .adapters
            .transforms
            .insert("scale.v1".into(), Arc::new(move |_, _| Ok(json!({"approvals": approvals}))));
        harness.restart(0);

        let id = harness.start("notify", site_input());
        harness.approve_request(0);
        assert_eq!(steps(&harness.wait(&id)), ["SUCCEEDED", state]);
        let notices = harness.published("notice");
        let transformed = notices.iter().filter(|notice| notice["approvals"] == 10);
        let expected = if state == "SUCCEEDED" { 1 } else { 0 };
        assert_eq!(transformed.count(), expected);
    }
}

/// `sendRecord` publishes to a JetStream stream, and `sendNotice` with Core NATS.
#[test]
fn a_jetstream_step_outlasts_an_outage_and_a_core_step_does_not() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    lock(&harness.shared.broker).down = true;
    let [stored, core] = ["sendRecord", "sendNotice"].map(|name| {
        let idempotency_key = name;
        harness.try_start(Invocation::new(name, idempotency_key, json!({"approvals": 1}))).unwrap()
    });
    assert_eq!(
        [harness.show_after(5_000, &stored).state(), harness.wait(&core).state()],
        ["RUNNING", "FAILED"]
    );

    lock(&harness.shared.broker).down = false;
    assert_eq!(
        (harness.wait(&stored).state(), harness.published("record").len()),
        ("SUCCEEDED", 1)
    );
}

/// With `cooperative`, each peer is sent a `cancel`. Approvals after that change nothing.
#[test]
fn cancelling_a_pipeline_cancels_its_interaction() {
    let mut harness = ExecutorHarness::new(inspect(TWO_THIRDS).cooperative());
    let id = harness.start("notify", site_input());
    let cancelled = harness.cancel(&id);
    assert_eq!((cancelled.state(), steps(&cancelled)), ("CANCELLED", vec!["CANCELLED"]));
    (0..3).for_each(|request| harness.approve_request(request));
    assert_eq!(
        harness.show_after(5_000, cancelled.steps[0].operation.as_ref().unwrap()).state(),
        "CANCELLED"
    );
    assert_eq!((harness.published("cancel").len(), harness.published("notice").len()), (3, 0));
}

/// With `in_memory`, `inspect` keeps no durable state, so its outcome dies with its process.
#[test]
fn an_in_memory_step_belongs_to_its_process_and_is_never_repeated() {
    for (killed, state) in [(false, "SUCCEEDED"), (true, "INDETERMINATE")] {
        let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess).in_memory());
        // A second executor runs too, and must not take the step over.
        harness.restart(1);
        let id = harness.start("notify", site_input());
        harness.pass(3_000);
        if killed {
            harness.restart(0);
        }
        harness.approve_request(0);
        assert_eq!((harness.wait(&id).state(), harness.published("ask").len()), (state, 3));
    }
}

#[test]
fn the_first_response_decides_a_request() {
    let received = |text: &str| Some(Response::Received(text.into()));
    for (response, state, output) in [
        (received(r#"{"approvals":4}"#), "SUCCEEDED", Some(json!({"approvals": 4}))),
        (received(r#"{"approvals":"4"}"#), "FAILED", None),
        (received("<html>"), "FAILED", None),
        (Some(Response::Refused("no responders".into())), "FAILED", None),
        (None, "INDETERMINATE", None),
    ] {
        let mut harness = ExecutorHarness::new(inspect(Mode::None));
        lock(&harness.shared.broker).response = response;
        let id = harness.try_start(quote("key")).unwrap();
        assert_eq!(harness.try_start(quote("key")).unwrap(), id);
        let done = harness.wait(&id);
        assert_eq!((done.state(), &done.output), (state, &output));
        assert_eq!(harness.published("quote"), ["hall 7"]);
    }
}

#[test]
fn a_request_needs_its_parameters_a_valid_payload_and_evidence() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    assert_eq!(
        harness.rejection("quote", json!("")),
        "RUN_INPUT: subject parameter `peer` has no value"
    );
    assert!(harness.rejection("quote", json!(7)).starts_with("RUN_INPUT: the payload is invalid"));

    // The evidence of the NATS permissions has expired.
    harness.shared.attested.store(false, Relaxed);
    assert!(harness.try_start(quote("key")).unwrap_err().to_string().starts_with("RUN_EVIDENCE"));
    assert!(harness.published("quote").is_empty());
}

#[test]
fn a_request_interrupted_by_a_crash_is_indeterminate() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    let executor = harness.executors[&0].clone();
    harness.scheduler.spawn(0, async move { drop(executor.start(&quote("key")).await) });

    // No peer replies, and the executor crashes while it still waits.
    harness.pass(REPLY_TIMEOUT_MS / 2);
    harness.restart(0);
    let id = harness.try_start(quote("key")).unwrap();
    assert_eq!((harness.wait(&id).state(), harness.published("quote").len()), ("INDETERMINATE", 1));
}

#[test]
fn a_reply_survives_a_short_store_outage() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    lock(&harness.shared.broker).response = Some(Response::Received(r#"{"approvals":4}"#.into()));
    let executor = harness.executors[&0].clone();
    harness.scheduler.spawn(0, async move { drop(executor.start(&quote("key")).await) });
    while harness.published("quote").is_empty() {
        harness.pass(1);
    }

    harness.shared.store_down.store(true, Relaxed);
    harness.pass(3_000);
    harness.shared.store_down.store(false, Relaxed);
    let id = harness.try_start(quote("key")).unwrap();
    assert_eq!(harness.wait(&id).output, Some(json!({"approvals": 4})));
}

#[test]
fn a_stopping_executor_finishes_its_in_memory_step_and_leaves_the_next() {
    let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess).in_memory());

    // Replace the running executor with one that is asked to stop after 500 ms.
    harness.scheduler.kill(0);
    let (executor, time) = (harness.executors[&0].clone(), harness.shared.time.clone());
    harness.scheduler.spawn(0, async move {
        executor.run_until(time.pass(500)).await;
    });

    // The approval arrives after that request. It completes the first step, and no other starts.
    let id = harness.start("notify", site_input());
    harness.pass(2_000);
    harness.approve_request(0);
    assert_eq!(steps(&harness.show_after(60_000, &id)), ["SUCCEEDED"]);
    assert!(harness.published("notice").is_empty());

    harness.restart(0);
    assert_eq!(steps(&harness.wait(&id)), ["SUCCEEDED"; 2]);
    assert_eq!(harness.published("notice").len(), 1);
}

#[test]
fn an_executor_without_the_transform_leaves_the_step_to_another() {
    let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess));
    harness.setup.contract.pipelines.get_mut("notify").unwrap()[NOTICE_STEP].input_adapter =
        Some(adapter("same.v1"));

    // Executor 1 starts without the transform, and executor 0 with it.
    harness.restart(1);
    let transforms = &mut harness.setup.adapters.transforms;
    transforms.insert("same.v1".into(), Arc::new(|_, value| Ok(value.clone())));
    harness.restart(0);

    let id = harness.start("notify", site_input());
    harness.scheduler.kill(0);
    harness.approve_request(0);
    assert_eq!(steps(&harness.show_after(5_000, &id)), ["SUCCEEDED"]);

    harness.restart(0);
    assert_eq!(steps(&harness.wait(&id)), ["SUCCEEDED"; 2]);
}

#[test]
fn a_transform_and_its_request_get_the_deadline_of_the_reply() {
    let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess));
    let contract = &mut harness.setup.contract;
    // Without a payload schema, `quote` accepts the payload below.
    contract.senders.get_mut("quote").unwrap().payloads.clear();

    // The request's payload reports the time, its own deadline, and the one that the transform saw.
    // `StageInput` with an empty pointer is the step's whole input, which the transform returns.
    let bindings = Bindings {
        subject: [("peer".into(), Binding::Literal(json!("ada")))].into(),
        payload: [
            ("/now".into(), Binding::Context("nowMs".into())),
            ("/request".into(), Binding::Context("deadlineMs".into())),
            ("/transform".into(), Binding::StageInput(String::new())),
        ]
        .into(),
    };

    contract.pipelines.get_mut("notify").unwrap()[NOTICE_STEP] = Step {
        input_adapter: Some(adapter("deadline.v1")),
        action: Action::Send("quote".into(), bindings),
    };

    let transforms = &mut harness.setup.adapters.transforms;
    transforms.insert("deadline.v1".into(), Arc::new(|context, _| Ok(json!(context.deadline_ms))));
    harness.restart(0);
    let id = harness.start("notify", site_input());
    harness.approve_request(0);
    harness.wait(&id);

    let sent = harness.published("quote").remove(0);
    let deadline = json!(sent["now"].as_u64().unwrap() + REPLY_TIMEOUT_MS);
    assert_eq!([&sent["request"], &sent["transform"]], [&deadline; 2]);
}
