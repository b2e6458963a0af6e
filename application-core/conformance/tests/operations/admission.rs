//! The NATS executor runs one operation per idempotency key until its retention ends, which takes
//! 600 s here. It rejects an invalid invocation before it stores or publishes anything. `start`
//! always uses the same key, `inspect` asks each of a crew's three peers, and times are virtual
//! milliseconds.

use crate::checker::Checker;
use crate::contract::inspect;
use crate::harness::{CREW, ExecutorHarness, site_input};
use crate::scheduler::lock;
use application_core::nats::Invocation;
use domain_core::interaction::{CompletionMode as Mode, Quorum};
use serde_json::json;
use std::sync::atomic::Ordering::Relaxed;

#[test]
fn a_key_names_one_operation_until_retention_ends() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    let id = harness.start("inspect", site_input());
    harness.set_crew(&[], &[]);
    assert_eq!(harness.start("inspect", json!({"site": "hall 7", "crew": "north"})), id);
    assert!(
        harness
            .rejection("inspect", json!({"crew": "north", "site": "hall 8"}))
            .starts_with("RUN_KEY_REUSED")
    );
    assert!(harness.rejection("notify", site_input()).starts_with("RUN_KEY_REUSED"));
    assert_eq!(harness.show_after(590_000, &id).state(), "SUCCEEDED");

    harness.pass(80_000);
    assert!(harness.call(async move |executor| executor.show(&id).await).unwrap().is_none());
}

#[test]
fn a_purged_key_publishes_again_while_the_stream_remembers_it() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    let record = || Invocation::new("sendRecord", "record", json!({"approvals": 1}));
    for round in 1..=2 {
        let ids = [harness.start("inspect", site_input()), harness.try_start(record()).unwrap()];
        for id in ids {
            assert_eq!(harness.wait(&id).state(), "SUCCEEDED");
        }
        assert_eq!(["ask", "record"].map(|kind| harness.published(kind).len()), [3 * round, round]);
        harness.pass(670_000);
        // The checker knows one operation per id.
        let mut checker = lock(&harness.shared.checker);
        assert!(checker.violations.is_empty());
        *checker = Checker::new(inspect(Mode::None).rule);
    }
}

#[test]
fn invalid_invocations_are_rejected_and_leave_nothing() {
    let mut harness = ExecutorHarness::new(inspect(Mode::Quorum(Quorum::Count(3))));
    let deep = (0..100).fold(json!(0), |inner, _| json!([inner]));

    for (name, input, expected) in [
        (
            "inspct",
            site_input(),
            "RUN_NAME: urn:example:planner has no interaction, pipeline or sending operation `inspct`; it has: inspect",
        ),
        ("repair", site_input(), "RUN_UNSUPPORTED: `repair` is a workflow"),
        ("inspect", json!([]), "RUN_INPUT: the input is not an object"),
        ("inspect", json!({"crew": "north"}), "RUN_INPUT: argument `site` is missing"),
        ("inspect", json!({"crew": "north", "site": 7}), "RUN_INPUT: argument `site` is invalid"),
        ("inspect", json!({"crew": "a.>", "site": ""}), "RUN_INPUT: argument `crew` is invalid"),
        (
            "inspect",
            json!({"crew": "north", "site": "", "operationId": ""}),
            "RUN_INPUT: unknown argument",
        ),
        ("inspect", json!({"crew": "north", "site": deep}), "RUN_INPUT: the input exceeds"),
        (
            "inspect",
            json!({"crew": "south", "site": ""}),
            "RUN_AUDIENCE: audience \"south\" is unknown or has no peers; check argument `crew`, or list its peers in nats.groups.south.peers",
        ),
        ("notify", json!({"crew": "south", "site": ""}), "RUN_AUDIENCE"),
    ] {
        let message = harness.rejection(name, input);
        assert!(message.starts_with(expected), "{message}");
    }

    let many: Vec<_> = (0..1025).map(|n| format!("p{n}")).collect();
    for (crew, revoked, expected) in [
        (&["ada", "bob", "bob", "planner"][..], &[][..], "RUN_QUORUM"),
        (&CREW, &["bob"], "RUN_QUORUM"),
        (&CREW, &["planner"], "RUN_AUDIENCE"),
        (&["ada", "bob", "Cyd"], &[], "RUN_INPUT: cannot build the request for peer \"Cyd\""),
        (
            &many.iter().map(String::as_str).collect::<Vec<_>>(),
            &[],
            "RUN_AUDIENCE: audience \"north\" has 1025 peers",
        ),
    ] {
        harness.set_crew(crew, revoked);
        let message = harness.rejection("inspect", site_input());
        assert!(message.starts_with(expected), "{message}");
    }

    harness.set_crew(&CREW, &[]);
    harness.shared.attested.store(false, Relaxed);
    assert!(harness.rejection("inspect", site_input()).starts_with("RUN_EVIDENCE"));

    harness.setup.adapters.verifiers.clear();
    harness.restart(0);
    assert!(
        harness
            .rejection("inspect", site_input())
            .starts_with("RUN_UNSUPPORTED: adapter version `accept.v1`")
    );
    assert_eq!((harness.published("ask").len(), lock(&harness.shared.checker).commits), (0, 0));
}
