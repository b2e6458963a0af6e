//! The NATS executor runs one operation per idempotency key until its retention ends, which takes
//! 600 s here. It rejects an invalid invocation before it stores or publishes anything. `start`
//! always uses the same key, `inspect` asks each of a crew's three peers, and times are virtual
//! milliseconds.
//!
//! The completion mode says which results decide an operation; `Mode::None` awaits none. A request
//! is published as an `ask`. `set_crew(peers, revoked)` replaces the peers of the crew `north`.

use crate::checker::Checker;
use crate::contract::inspect;
use crate::harness::{CREW, ExecutorHarness, site_input};
use crate::scheduler::lock;
use nats_core::Invocation;
use nats_core::interaction::{CompletionMode as Mode, Quorum};
use serde_json::json;
use std::sync::atomic::Ordering::Relaxed;

const RETENTION_MS: u64 = 600_000;
/// The retention period, and enough time for the next purge.
const UNTIL_PURGED_MS: u64 = RETENTION_MS + 70_000;

/// `rejection` uses the same key as `start`, and returns the error message. `notify` is another
/// operation of the contract, and `site_input()` is the valid input for the site `hall 7`.
#[test]
fn a_key_names_one_operation_until_retention_ends() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    let id = harness.start("inspect", site_input());

    // The same input, in any field order, returns the operation, although the crew is now empty.
    harness.set_crew(&[], &[]);
    assert_eq!(harness.start("inspect", json!({"site": "hall 7", "crew": "north"})), id);
    assert!(
        harness
            .rejection("inspect", json!({"crew": "north", "site": "hall 8"}))
            .starts_with("RUN_KEY_REUSED")
    );
    assert!(harness.rejection("notify", site_input()).starts_with("RUN_KEY_REUSED"));

    let almost_retention_ms = RETENTION_MS - 10_000;
    assert_eq!(harness.show_after(almost_retention_ms, &id).state(), "SUCCEEDED");

    harness.pass(UNTIL_PURGED_MS - almost_retention_ms);
    assert!(harness.call(async move |executor| executor.show(&id).await).unwrap().is_none());
}

/// The simulated stream never forgets a message id, so a reused key must get new message ids.
#[test]
fn a_purged_key_publishes_again_while_the_stream_remembers_it() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    // `sendRecord` publishes one message of the kind `record`.
    let idempotency_key = "record";
    let record = || Invocation::new("sendRecord", idempotency_key, json!({"approvals": 1}));
    for round in 1..=2 {
        let ids = [harness.start("inspect", site_input()), harness.try_start(record()).unwrap()];
        for id in ids {
            assert_eq!(harness.wait(&id).state(), "SUCCEEDED");
        }
        assert_eq!(harness.published("ask").len(), CREW.len() * round);
        assert_eq!(harness.published("record").len(), round);

        harness.pass(UNTIL_PURGED_MS);
        // The checker knows one operation per id, and the next round reuses the ids.
        let mut checker = lock(&harness.shared.checker);
        assert!(checker.violations.is_empty());
        *checker = Checker::new(inspect(Mode::None).rule);
    }
}

#[test]
fn invalid_invocations_are_rejected_and_leave_nothing() {
    let mut harness = ExecutorHarness::new(inspect(Mode::Quorum(Quorum::Count(3))));

    check_invalid_names_and_inputs(&mut harness);
    check_invalid_crews(&mut harness);
    check_missing_prerequisites(&mut harness);

    assert!(harness.published("ask").is_empty());
    assert_eq!(lock(&harness.shared.checker).commits, 0);
}

/// Each case is an operation's name, its input, and the start of the expected error.
fn check_invalid_names_and_inputs(harness: &mut ExecutorHarness) {
    let deeply_nested = (0..100).fold(json!(0), |inner, _| json!([inner]));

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
        (
            "inspect",
            json!({"crew": "north", "site": deeply_nested}),
            "RUN_INPUT: the input exceeds",
        ),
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
}

/// Each case is the crew's peers, the revoked names, and the start of the expected error.
fn check_invalid_crews(harness: &mut ExecutorHarness) {
    // An audience, which is the set of peers that are asked, may have at most 1,024 of them.
    let many: Vec<_> = (0..1025).map(|n| format!("p{n}")).collect();
    for (crew, revoked, expected) in [
        // Neither a duplicate nor the sender, `planner`, counts towards the quorum of three.
        (&["ada", "bob", "bob", "planner"][..], &[][..], "RUN_QUORUM"),
        (&CREW, &["bob"], "RUN_QUORUM"),
        // The sender itself is revoked.
        (&CREW, &["planner"], "RUN_AUDIENCE"),
        // A peer's name must be in lower case.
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
}

/// A valid invocation is rejected too if the executor cannot run it safely.
fn check_missing_prerequisites(harness: &mut ExecutorHarness) {
    // The evidence of the peers' NATS permissions has expired.
    harness.set_crew(&CREW, &[]);
    harness.shared.attested.store(false, Relaxed);
    assert!(harness.rejection("inspect", site_input()).starts_with("RUN_EVIDENCE"));

    // Executor 0 restarts without the plug-in that verifies results.
    harness.setup.adapters.verifiers.clear();
    harness.restart(0);
    assert!(
        harness
            .rejection("inspect", site_input())
            .starts_with("RUN_UNSUPPORTED: adapter version `accept.v1`")
    );
}
