//! Idempotency keys and rejected invocations.

use crate::checker::Checker;
use crate::contract::inspect;
use crate::scheduler::lock;
use crate::world::{CREW, World, site};
use application_core::nats::Invocation;
use domain_core::interaction::{CompletionMode as Mode, Quorum};
use serde_json::json;
use std::sync::atomic::Ordering::Relaxed;

#[test]
fn a_key_names_one_operation_until_retention_ends() {
    let mut world = World::new(inspect(Mode::None));
    let id = world.start("inspect", site());
    world.set_crew(&[], &[]);
    assert_eq!(
        world.start("inspect", json!({"site": "hall 7", "crew": "north"})),
        id
    );
    assert!(
        world
            .rejection("inspect", json!({"crew": "north", "site": "hall 8"}))
            .starts_with("RUN_KEY_REUSED")
    );
    assert!(
        world
            .rejection("notify", site())
            .starts_with("RUN_KEY_REUSED")
    );
    assert_eq!(world.after(590_000, &id).state(), "SUCCEEDED");
    world.pass(80_000);
    assert!(
        world
            .call(async move |executor| executor.show(&id).await)
            .unwrap()
            .is_none()
    );
}

#[test]
fn a_purged_key_publishes_again_while_the_stream_remembers_it() {
    let mut world = World::new(inspect(Mode::None));
    let record = || Invocation::new("sendRecord", "record", json!({"approvals": 1}));
    for round in 1..=2 {
        let ids = [
            world.start("inspect", site()),
            world.try_start(record()).unwrap(),
        ];
        for id in ids {
            assert_eq!(world.wait(&id).state(), "SUCCEEDED");
        }
        assert_eq!(
            ["ask", "record"].map(|kind| world.published(kind).len()),
            [3 * round, round]
        );
        world.pass(670_000);
        // The checker knows one operation per id.
        let mut checker = lock(&world.shared.checker);
        assert!(checker.violations.is_empty());
        *checker = Checker::new(inspect(Mode::None).rule);
    }
}

#[test]
fn invalid_invocations_are_rejected_and_leave_nothing() {
    let mut world = World::new(inspect(Mode::Quorum(Quorum::Count(3))));
    let deep = (0..100).fold(json!(0), |inner, _| json!([inner]));
    for (name, input, expected) in [
        (
            "inspct",
            site(),
            "RUN_NAME: urn:example:planner has no interaction, pipeline or sending operation `inspct`; it has: inspect",
        ),
        ("repair", site(), "RUN_UNSUPPORTED: `repair` is a workflow"),
        (
            "inspect",
            json!([]),
            "RUN_INPUT: the input is not an object",
        ),
        (
            "inspect",
            json!({"crew": "north"}),
            "RUN_INPUT: argument `site` is missing",
        ),
        (
            "inspect",
            json!({"crew": "north", "site": 7}),
            "RUN_INPUT: argument `site` is invalid",
        ),
        (
            "inspect",
            json!({"crew": "a.>", "site": ""}),
            "RUN_INPUT: argument `crew` is invalid",
        ),
        (
            "inspect",
            json!({"crew": "north", "site": "", "operationId": ""}),
            "RUN_INPUT: unknown argument",
        ),
        (
            "inspect",
            json!({"crew": "north", "site": deep}),
            "RUN_INPUT: the input exceeds",
        ),
        (
            "inspect",
            json!({"crew": "south", "site": ""}),
            "RUN_AUDIENCE: audience \"south\" is unknown or has no peers; check argument `crew`, or list its peers in nats.groups.south.peers",
        ),
        (
            "notify",
            json!({"crew": "south", "site": ""}),
            "RUN_AUDIENCE",
        ),
    ] {
        let message = world.rejection(name, input);
        assert!(message.starts_with(expected), "{message}");
    }
    let many: Vec<_> = (0..1025).map(|n| format!("p{n}")).collect();
    for (crew, revoked, expected) in [
        (&["ada", "bob", "bob", "planner"][..], &[][..], "RUN_QUORUM"),
        (&CREW, &["bob"], "RUN_QUORUM"),
        (&CREW, &["planner"], "RUN_AUDIENCE"),
        (
            &["ada", "bob", "Cyd"],
            &[],
            "RUN_INPUT: cannot build the request for peer \"Cyd\"",
        ),
        (
            &many.iter().map(String::as_str).collect::<Vec<_>>(),
            &[],
            "RUN_AUDIENCE: audience \"north\" has 1025 peers",
        ),
    ] {
        world.set_crew(crew, revoked);
        let message = world.rejection("inspect", site());
        assert!(message.starts_with(expected), "{message}");
    }
    world.set_crew(&CREW, &[]);
    world.shared.attested.store(false, Relaxed);
    assert!(
        world
            .rejection("inspect", site())
            .starts_with("RUN_EVIDENCE")
    );
    world.setup.adapters.verifiers.clear();
    world.restart(0);
    assert!(
        world
            .rejection("inspect", site())
            .starts_with("RUN_UNSUPPORTED: adapter version `accept.v1`")
    );
    assert_eq!(
        (
            world.published("ask").len(),
            lock(&world.shared.checker).commits
        ),
        (0, 0)
    );
}
