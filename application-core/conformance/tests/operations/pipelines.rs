//! Scripted pipelines and requests.

use crate::contract::*;
use crate::scheduler::lock;
use crate::world::{World, site};
use application_core::nats::definition::{Action, Binding, Bindings, Step};
use application_core::nats::ports::Response;
use application_core::nats::{Invocation, Operation};
use domain_core::interaction::CompletionMode as Mode;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

fn steps(operation: &Operation) -> Vec<&str> {
    operation
        .steps
        .iter()
        .map(|step| step.state.as_str())
        .collect()
}

fn quote(key: &str) -> Invocation {
    let mut invocation = Invocation::new("quote", key, json!("hall 7"));
    invocation.parameters.insert("peer".into(), "ada".into());
    invocation
}

#[test]
fn a_pipeline_passes_its_output_on_across_a_restart() {
    let mut world = World::new(inspect(TWO_THIRDS));
    let id = world.start("notify", site());
    world.answer(0, true);
    world.pass(100);
    world.restart(0);
    assert_eq!(world.start("notify", site()), id);
    world.answer(2, true);
    assert_eq!(steps(&world.wait(&id)), ["SUCCEEDED"; 2]);
    assert_eq!(
        world.published("notice"),
        [json!({"approvals": 2, "run": id})]
    );
    assert_eq!(world.published("ask").len(), 3);
}

#[test]
fn a_partial_step_stops_the_pipeline() {
    let mut world = World::new(inspect(TWO_THIRDS).with(|it| it.rule.partial_on_timeout = true));
    let id = world.start("notify", site());
    world.answer(0, true);
    let done = world.wait(&id);
    assert_eq!(
        (done.state(), done.reason.as_deref()),
        ("PARTIAL", Some("step 1 (inspect): the deadline passed"))
    );
    assert!(world.published("notice").is_empty());
}

#[test]
fn wait_for_settled_delays_the_next_step() {
    let mut world =
        World::new(inspect(Mode::FirstSuccess).with_results(|it| it.wait_for_settled = true));
    let id = world.start("notify", site());
    world.answer(0, true);
    assert_eq!(steps(&world.after(2_000, &id)), ["RUNNING"]);
    (1..3).for_each(|request| world.answer(request, true));
    assert_eq!(world.after(200, &id).state(), "SUCCEEDED");
    assert_eq!(
        world.published("notice")[0]["approvals"],
        1,
        "the output is fixed at the decision"
    );
}

#[test]
fn a_transform_feeds_the_next_step_and_an_invalid_payload_fails_it() {
    for (approvals, state) in [(json!(10), "SUCCEEDED"), (json!("ten"), "FAILED")] {
        let mut world = World::new(inspect(Mode::FirstSuccess));
        world.setup.contract.pipelines.get_mut("notify").unwrap()[1].input_adapter =
            Some(adapter("scale.v1"));
        world.restart(0);
        assert!(
            world
                .rejection("notify", site())
                .starts_with("RUN_UNSUPPORTED")
        );
        world.setup.adapters.transforms.insert(
            "scale.v1".into(),
            Arc::new(move |_, _| Ok(json!({"approvals": approvals}))),
        );
        world.restart(0);
        let id = world.start("notify", site());
        world.answer(0, true);
        assert_eq!(steps(&world.wait(&id)), ["SUCCEEDED", state]);
        assert_eq!(
            world
                .published("notice")
                .iter()
                .filter(|it| it["approvals"] == 10)
                .count(),
            usize::from(state == "SUCCEEDED")
        );
    }
}

#[test]
fn a_jetstream_step_outlasts_an_outage_and_a_core_step_does_not() {
    let mut world = World::new(inspect(Mode::None));
    lock(&world.shared.broker).down = true;
    let [stored, core] = ["sendRecord", "sendNotice"].map(|name| {
        world
            .try_start(Invocation::new(name, name, json!({"approvals": 1})))
            .unwrap()
    });
    assert_eq!(
        [
            world.after(5_000, &stored).state(),
            world.wait(&core).state()
        ],
        ["RUNNING", "FAILED"]
    );
    lock(&world.shared.broker).down = false;
    assert_eq!(
        (world.wait(&stored).state(), world.published("record").len()),
        ("SUCCEEDED", 1)
    );
}

#[test]
fn cancelling_a_pipeline_cancels_its_interaction() {
    let mut world = World::new(inspect(TWO_THIRDS).cooperative());
    let id = world.start("notify", site());
    let cancelled = world.cancel(&id);
    assert_eq!(
        (cancelled.state(), steps(&cancelled)),
        ("CANCELLED", vec!["CANCELLED"])
    );
    (0..3).for_each(|request| world.answer(request, true));
    assert_eq!(
        world
            .after(5_000, cancelled.steps[0].operation.as_ref().unwrap())
            .state(),
        "CANCELLED"
    );
    assert_eq!(
        (
            world.published("cancel").len(),
            world.published("notice").len()
        ),
        (3, 0)
    );
}

#[test]
fn an_in_memory_step_belongs_to_its_process_and_is_never_repeated() {
    for (killed, state) in [(false, "SUCCEEDED"), (true, "INDETERMINATE")] {
        let mut world = World::new(inspect(Mode::FirstSuccess).in_memory());
        world.restart(1);
        let id = world.start("notify", site());
        world.pass(3_000);
        if killed {
            world.restart(0);
        }
        world.answer(0, true);
        assert_eq!(
            (world.wait(&id).state(), world.published("ask").len()),
            (state, 3)
        );
    }
}

#[test]
fn the_first_response_decides_a_request() {
    let received = |text: &str| Some(Response::Received(text.into()));
    for (response, state, output) in [
        (
            received(r#"{"approvals":4}"#),
            "SUCCEEDED",
            Some(json!({"approvals": 4})),
        ),
        (received(r#"{"approvals":"4"}"#), "FAILED", None),
        (received("<html>"), "FAILED", None),
        (
            Some(Response::Refused("no responders".into())),
            "FAILED",
            None,
        ),
        (None, "INDETERMINATE", None),
    ] {
        let mut world = World::new(inspect(Mode::None));
        lock(&world.shared.broker).response = response;
        let id = world.try_start(quote("key")).unwrap();
        assert_eq!(world.try_start(quote("key")).unwrap(), id);
        let done = world.wait(&id);
        assert_eq!((done.state(), &done.output), (state, &output));
        assert_eq!(world.published("quote"), ["hall 7"]);
    }
}

#[test]
fn a_request_needs_its_parameters_a_valid_payload_and_evidence() {
    let mut world = World::new(inspect(Mode::None));
    assert_eq!(
        world.rejection("quote", json!("")),
        "RUN_INPUT: subject parameter `peer` has no value"
    );
    assert!(
        world
            .rejection("quote", json!(7))
            .starts_with("RUN_INPUT: the payload is invalid")
    );
    world.shared.attested.store(false, Relaxed);
    assert!(
        world
            .try_start(quote("key"))
            .unwrap_err()
            .to_string()
            .starts_with("RUN_EVIDENCE")
    );
    assert!(world.published("quote").is_empty());
}

#[test]
fn a_request_interrupted_by_a_crash_is_indeterminate() {
    let mut world = World::new(inspect(Mode::None));
    let executor = world.executors[&0].clone();
    world
        .scheduler
        .spawn(0, async move { drop(executor.start(&quote("key")).await) });
    world.pass(500);
    world.restart(0);
    let id = world.try_start(quote("key")).unwrap();
    assert_eq!(
        (world.wait(&id).state(), world.published("quote").len()),
        ("INDETERMINATE", 1)
    );
}

#[test]
fn a_reply_survives_a_short_store_outage() {
    let mut world = World::new(inspect(Mode::None));
    lock(&world.shared.broker).response = Some(Response::Received(r#"{"approvals":4}"#.into()));
    let executor = world.executors[&0].clone();
    world
        .scheduler
        .spawn(0, async move { drop(executor.start(&quote("key")).await) });
    while world.published("quote").is_empty() {
        world.pass(1);
    }
    world.shared.store_down.store(true, Relaxed);
    world.pass(3_000);
    world.shared.store_down.store(false, Relaxed);
    let id = world.try_start(quote("key")).unwrap();
    assert_eq!(world.wait(&id).output, Some(json!({"approvals": 4})));
}

#[test]
fn a_stopping_executor_finishes_its_in_memory_step_and_leaves_the_next() {
    let mut world = World::new(inspect(Mode::FirstSuccess).in_memory());
    world.scheduler.kill(0);
    let (executor, time) = (world.executors[&0].clone(), world.shared.time.clone());
    world.scheduler.spawn(0, async move {
        executor.run_until(time.pass(500)).await;
    });
    let id = world.start("notify", site());
    world.pass(2_000);
    world.answer(0, true);
    assert_eq!(steps(&world.after(60_000, &id)), ["SUCCEEDED"]);
    assert!(world.published("notice").is_empty());
    world.restart(0);
    assert_eq!(steps(&world.wait(&id)), ["SUCCEEDED"; 2]);
    assert_eq!(world.published("notice").len(), 1);
}

#[test]
fn an_executor_without_the_transform_leaves_the_step_to_another() {
    let mut world = World::new(inspect(Mode::FirstSuccess));
    world.setup.contract.pipelines.get_mut("notify").unwrap()[1].input_adapter =
        Some(adapter("same.v1"));
    world.restart(1);
    let transforms = &mut world.setup.adapters.transforms;
    transforms.insert("same.v1".into(), Arc::new(|_, value| Ok(value.clone())));
    world.restart(0);
    let id = world.start("notify", site());
    world.scheduler.kill(0);
    world.answer(0, true);
    assert_eq!(steps(&world.after(5_000, &id)), ["SUCCEEDED"]);
    world.restart(0);
    assert_eq!(steps(&world.wait(&id)), ["SUCCEEDED"; 2]);
}

#[test]
fn a_transform_and_its_request_get_the_deadline_of_the_reply() {
    let mut world = World::new(inspect(Mode::FirstSuccess));
    let contract = &mut world.setup.contract;
    contract.senders.get_mut("quote").unwrap().payloads.clear();
    let bindings = Bindings {
        subject: [("peer".into(), Binding::Literal(json!("ada")))].into(),
        payload: [
            ("/now".into(), Binding::Context("nowMs".into())),
            ("/request".into(), Binding::Context("deadlineMs".into())),
            ("/transform".into(), Binding::StageInput(String::new())),
        ]
        .into(),
    };
    contract.pipelines.get_mut("notify").unwrap()[1] = Step {
        input_adapter: Some(adapter("deadline.v1")),
        action: Action::Send("quote".into(), bindings),
    };
    let transforms = &mut world.setup.adapters.transforms;
    transforms.insert(
        "deadline.v1".into(),
        Arc::new(|context, _| Ok(json!(context.deadline_ms))),
    );
    world.restart(0);
    let id = world.start("notify", site());
    world.answer(0, true);
    world.wait(&id);
    let sent = world.published("quote").remove(0);
    let deadline = json!(sent["now"].as_u64().unwrap() + 1_000);
    assert_eq!([&sent["request"], &sent["transform"]], [&deadline; 2]);
}
