//! An interaction sends a request (a branch) to each peer over NATS, and its completion mode
//! decides it once from their valid, timely results. Here `inspect` asks ada, bob and cyd, in
//! virtual milliseconds. A peer keeps its branch's lease while it pulls; a new attempt raises the
//! fence, a number that makes earlier results stale.
//!
//! `approve_request(n)` answers the `n`th published request, so 0, 1 and 2 are normally ada, bob
//! and cyd. `states` lists the branches in that order: `Claimed` until the request is stored, then
//! `Dispatched`, and `Waiting` before a retry. `show_after(ms, id)` lets time pass and reads the
//! operation. `set_crew(peers, revoked)` changes the audience, and `leased(n)` allows `n` attempts.
//! The number passed to `restart` and `kill` is an executor process.

use crate::contract::*;
use crate::harness::{CREW, ExecutorHarness, approval, rejection, site_input, states};
use crate::scheduler::{EPOCH_MS, Time, lock};
use futures_executor::block_on;
use nats_core::adapters::Verdict;
use nats_core::definition::{AudienceKind, Dispatch};
use nats_core::interaction::BranchState::*;
use nats_core::interaction::{CompletionMode as Mode, Outcome, Quorum};
use nats_core::ports::{InteractionStore as _, ListFilter};
use nats_core::{Error, Invocation, MemoryStore};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// An input that declares its branches, as pairs of branch id and peer.
fn with_work(work: &[(&str, &str)]) -> Value {
    let mut input = site_input();
    input["work"] = work
        .iter()
        .map(|(id, peer)| json!({"branchId": id, "peerId": peer, "input": format!("do {id}")}))
        .collect();
    input
}

#[test]
fn the_memory_store_passes_the_conformance_suite() {
    block_on(nats_conformance::check_store(&MemoryStore::new(Arc::new(Time::new(0)), EPOCH_MS)));
}

/// Each case runs with durable and with in-memory delivery. `None` is a peer that never answers.
#[test]
fn each_completion_mode_decides_in_both_deliveries() {
    let (yes, no) = (Some(true), Some(false));
    struct Case {
        mode: Mode,
        /// Whether each peer approves.
        answers: [Option<bool>; 3],
        /// Whether the rule allows a partial outcome on a timeout.
        partial: bool,
        state: &'static str,
        /// Whether only the deadline decides it.
        at_deadline: bool,
    }

    for Case { mode, answers, partial, state, at_deadline } in [
        Case {
            mode: TWO_THIRDS,
            answers: [yes, yes, None],
            partial: false,
            state: "SUCCEEDED",
            at_deadline: false,
        },
        Case {
            mode: TWO_THIRDS,
            answers: [no, no, None],
            partial: true,
            state: "FAILED",
            at_deadline: false,
        },
        Case {
            mode: TWO_THIRDS,
            answers: [yes, no, None],
            partial: false,
            state: "FAILED",
            at_deadline: true,
        },
        Case {
            mode: TWO_THIRDS,
            answers: [yes, no, None],
            partial: true,
            state: "PARTIAL",
            at_deadline: true,
        },
        Case {
            mode: Mode::FirstSuccess,
            answers: [no, yes, None],
            partial: false,
            state: "SUCCEEDED",
            at_deadline: false,
        },
        Case {
            mode: Mode::FirstSuccess,
            answers: [None; 3],
            partial: true,
            state: "FAILED",
            at_deadline: true,
        },
        Case {
            mode: Mode::AllTerminal,
            answers: [no, yes, no],
            partial: false,
            state: "SUCCEEDED",
            at_deadline: false,
        },
        Case {
            mode: Mode::AllTerminal,
            answers: [yes, yes, None],
            partial: false,
            state: "FAILED",
            at_deadline: true,
        },
        Case {
            mode: Mode::AllSuccessful,
            answers: [yes; 3],
            partial: false,
            state: "SUCCEEDED",
            at_deadline: false,
        },
        Case {
            mode: Mode::AllSuccessful,
            answers: [no, None, None],
            partial: false,
            state: "FAILED",
            at_deadline: false,
        },
        Case {
            mode: Mode::None,
            answers: [None; 3],
            partial: false,
            state: "SUCCEEDED",
            at_deadline: false,
        },
    ] {
        for interaction in [inspect(mode), inspect(mode).in_memory()] {
            let mut harness = ExecutorHarness::new(
                interaction.with(|interaction| interaction.rule.partial_on_timeout = partial),
            );
            let id = harness.start("inspect", site_input());
            for (request, answer) in answers.into_iter().enumerate() {
                match answer {
                    Some(true) => harness.approve_request(request),
                    Some(false) => harness.reject_request(request),
                    None => {}
                }
            }

            let done = harness.wait(&id);
            assert_eq!(
                (done.state(), done.decided_ms >= done.deadline_ms),
                (state, at_deadline),
                "{mode:?} {answers:?}"
            );

            let approvals = answers.iter().filter(|answer| **answer == yes).count();
            let output =
                (state != "FAILED" && mode != Mode::None).then(|| json!({"approvals": approvals}));
            assert_eq!(done.output, output);
            assert!(harness.show_after(SETTLEMENT_MS + 300, &id).settled);
            assert_eq!(harness.published("ask").len(), 3);
        }
    }
}

#[test]
fn bad_results_are_counted_and_do_not_vote() {
    let mut harness = ExecutorHarness::new(inspect(TWO_THIRDS));
    let id = harness.start("inspect", site_input());
    let [ada, bob, _] = &harness.published("ask")[..] else { panic!("three requests") };

    let edited = |field: &str, value: Value| {
        let mut answer = approval(bob);
        answer[field] = value;
        answer
    };

    let shared = harness.shared.clone();
    shared.answer_as("ada", approval(ada));
    // duplicate: ada has already answered.
    shared.answer_as("ada", rejection(ada));
    // wrong-peer: ada answers bob's branch, in bob's name and in her own.
    shared.answer_as("ada", approval(bob));
    shared.answer_as("ada", edited("peer", "ada".into()));
    // stale: the current fence is 1.
    shared.answer_as("bob", edited("fence", 2.into()));
    // invalid: the schema requires a boolean.
    shared.answer_as("bob", edited("approved", "true".into()));
    // unknown-branch
    shared.answer_as("bob", edited("branch", "zed".into()));
    // No operation counts these: an impossible id, excessive nesting and broken JSON.
    shared.answer_as("bob", edited("op", "op\0".into()));
    shared.answer_as("bob", edited("job", (0..120).fold(json!(0), |inner, _| json!([inner]))));
    shared.send("crew.bob.answer", "{");

    let running = harness.show_after(200, &id);
    assert_eq!(states(&running), [Succeeded, Dispatched, Dispatched]);
    assert_eq!(
        json!(running.ignored),
        json!({"duplicate": 1, "wrong-peer": 2, "stale": 1, "invalid": 1, "unknown-branch": 1})
    );
}

#[test]
fn results_stored_by_the_deadline_count_after_a_long_outage() {
    let mut harness = ExecutorHarness::new(inspect(TWO_THIRDS).leased(2));
    let id = harness.start("inspect", site_input());
    harness.scheduler.kill(0);

    // While no executor runs, two peers answer just before the deadline and one just after it.
    harness.pass(DEADLINE_MS - 100);
    (0..2).for_each(|request| harness.approve_request(request));
    harness.pass(200);
    harness.approve_request(2);
    harness.pass(RECOVERY_MS / 2);
    harness.restart(0);

    let done = harness.wait(&id);
    assert_eq!(
        (done.output, json!(done.ignored)),
        (Some(json!({"approvals": 2})), json!({"late": 1}))
    );
}

#[test]
fn outages_of_nats_the_store_and_the_evidence_cost_no_attempt() {
    let mut harness = ExecutorHarness::new(
        inspect(Mode::AllSuccessful).leased(2).with(|interaction| interaction.deadline_ms = 60_000),
    );
    lock(&harness.shared.broker).down = true;
    let id = harness.start("inspect", site_input());
    let waiting = harness.show_after(5_000, &id);
    assert_eq!(states(&waiting), [Claimed; 3]);
    assert!(waiting.last_error.is_some());

    lock(&harness.shared.broker).down = false;
    assert_eq!(states(&harness.show_after(4_000, &id)), [Dispatched; 3]);

    // No answer counts while the store is down, or while the evidence of the peers' NATS
    // permissions is invalid. None is lost either.
    harness.shared.store_down.store(true, Relaxed);
    harness.approve_request(0);
    harness.pass(10_000);
    harness.shared.store_down.store(false, Relaxed);
    harness.shared.attested.store(false, Relaxed);
    (1..3).for_each(|request| harness.approve_request(request));
    assert_eq!(states(&harness.show_after(10_000, &id)), [Dispatched; 3]);

    harness.shared.attested.store(true, Relaxed);
    assert_eq!((harness.wait(&id).state(), harness.published("ask").len()), ("SUCCEEDED", 3));
}

#[test]
fn unconfirmed_dispatch_is_indeterminate() {
    let mut harness = ExecutorHarness::new(inspect(Mode::None));
    lock(&harness.shared.broker).down = true;
    let id = harness.start("inspect", site_input());
    assert_eq!(harness.wait(&id).outcome, Some(Outcome::Indeterminate));
}

#[test]
fn direct_dispatch_addresses_one_peer_and_offline_peers_can_be_excluded() {
    let direct = inspect(Mode::FirstSuccess).with(|interaction| {
        (interaction.dispatch, interaction.audience.kind) = (Dispatch::Direct, AudienceKind::Peer)
    });
    let mut harness = ExecutorHarness::new(direct);
    // For an audience of one peer, the argument `crew` names that peer.
    let id = harness.start("inspect", json!({"crew": "dee", "site": ""}));
    harness.approve_request(0);
    let branches = harness.wait(&id).branches;
    assert_eq!(Vec::from_iter(branches.iter().map(|branch| &branch.peer)), ["dee"]);
    assert_eq!(harness.published("ask").len(), 1);

    let mut harness = ExecutorHarness::new(
        inspect(Mode::AllSuccessful)
            .with(|interaction| interaction.audience.include_offline = false),
    );
    harness.set_offline(&["bob"]);
    harness.start("inspect", site_input());
    assert_eq!(
        harness.published("ask").iter().map(|ask| ask["peer"].clone()).collect::<Value>(),
        json!(["ada", "cyd"])
    );
}

#[test]
fn an_expired_lease_moves_the_branch_and_fences_the_old_peer() {
    let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess).one_eligible());
    let id = harness.start("inspect", site_input());
    assert_eq!(
        harness.show_after(2 * LEASE_MS, &id).branches[0].attempt,
        1,
        "a pulling peer keeps its lease"
    );

    // ada stops pulling and bob is revoked, so the branch moves to cyd, and keeps its id.
    harness.set_offline(&["ada"]);
    harness.set_crew(&CREW, &["bob"]);
    let moved = harness.show_after(2 * LEASE_MS, &id).branches.remove(0);
    assert_eq!((&*moved.id, &*moved.peer), ("ada", "cyd"));
    assert_eq!((moved.attempt, moved.fence), (2, 2));

    // Request 0 went to ada, and request 1 to cyd.
    harness.approve_request(0);
    assert_eq!(json!(harness.show_after(100, &id).ignored), json!({"stale": 1}));
    harness.approve_request(1);
    assert_eq!(harness.wait(&id).state(), "SUCCEEDED");
}

#[test]
fn a_verifier_can_reject_a_result_or_use_up_the_attempts() {
    let mut harness = ExecutorHarness::new(inspect(Mode::AllTerminal).leased(2));
    let verdict = |peer: &str| {
        if peer == "ada" { Verdict::Retry } else { Verdict::Reject }
    };
    harness
        .setup
        .adapters
        .verifiers
        .insert("accept.v1".into(), Arc::new(move |_, claim, _, _| verdict(claim.peer_id)));

    harness.restart(0);
    let id = harness.start("inspect", site_input());
    (0..2).for_each(|request| harness.approve_request(request));
    assert_eq!(states(&harness.show_after(100, &id)), [Waiting, Dispatched, Dispatched]);

    // After the backoff, ada's second and last attempt is published as request 3.
    harness.pass(400);
    harness.approve_request(3);
    let operation = harness.show_after(100, &id);
    assert_eq!(
        (states(&operation), json!(operation.ignored)),
        (vec![Exhausted, Dispatched, Dispatched], json!({"rejected": 1}))
    );
}

#[test]
fn renewals_do_not_grow_the_log_without_bound() {
    let mut harness = ExecutorHarness::new(
        inspect(Mode::AllSuccessful)
            .leased(1)
            .with(|interaction| interaction.deadline_ms = 600_000),
    );
    let id = harness.start("inspect", site_input());
    harness.approve_request(0);
    harness.pass(120_000);

    // Each renewal is a commit, but snapshots replace the older entries of the operation's log.
    let stored = block_on(harness.store.load(&id, 0)).unwrap();
    assert!(
        stored.revision > 200 && stored.entries.len() < 30,
        "{} of {}",
        stored.entries.len(),
        stored.revision
    );

    harness.restart(0);
    (1..3).for_each(|request| harness.approve_request(request));
    assert_eq!(harness.wait(&id).output, Some(json!({"approvals": 3})));
}

#[test]
fn revocation_ends_open_branches_and_keeps_accepted_results() {
    let mut harness = ExecutorHarness::new(inspect(Mode::AllTerminal));
    let id = harness.start("inspect", site_input());
    harness.approve_request(0);
    harness.set_crew(&["dee"], &[]);
    assert_eq!(
        states(&harness.show_after(300, &id)),
        [Succeeded, Dispatched, Dispatched],
        "membership is a snapshot"
    );

    harness.set_crew(&CREW, &["ada", "bob"]);
    assert_eq!(states(&harness.show_after(300, &id)), [Succeeded, Revoked, Dispatched]);
    harness.set_crew(&CREW, &["cyd"]);
    (1..3).for_each(|request| harness.approve_request(request));
    assert_eq!(states(&harness.wait(&id)), [Succeeded, Revoked, Revoked]);
}

#[test]
fn declared_branches_carry_their_input_and_a_peer_votes_once() {
    let listing = inspect(Mode::Quorum(Quorum::Count(2)))
        .declared()
        .with(|interaction| interaction.aggregation = Some(adapter("list.v1")));

    let mut harness = ExecutorHarness::new(listing);
    for (work, expected) in [
        // No branch, a repeated id, an invalid id, a peer outside the crew, and too few peers.
        (&[][..], "RUN_INPUT"),
        (&[("x", "ada"), ("x", "bob")], "RUN_INPUT: /work/1/branchId"),
        (&[("x\r\n", "ada")], "RUN_INPUT: /work/0/branchId"),
        (&[("x", "ada"), ("y", "eve")], "RUN_AUDIENCE: /work/1/peerId"),
        (&[("x", "ada"), ("y", "ada")], "RUN_QUORUM"),
    ] {
        assert!(harness.rejection("inspect", with_work(work)).starts_with(expected), "{work:?}");
    }

    // ada's two approvals are one vote, so the quorum needs bob. The output is sorted by branch id.
    let id = harness.start("inspect", with_work(&[("z", "ada"), ("y", "ada"), ("x", "bob")]));
    (0..2).for_each(|request| harness.approve_request(request));
    assert_eq!(harness.show_after(200, &id).state(), "RUNNING");

    harness.approve_request(2);
    let output = harness.wait(&id).output.unwrap();
    assert_eq!([0, 1, 2].map(|n| output[n]["job"]["part"].clone()), ["do x", "do y", "do z"]);
}

#[test]
fn gathering_counts_results_that_arrived_before_it_started() {
    let mut harness = ExecutorHarness::new(inspect(Mode::AllSuccessful).gathering());
    let result = |branch: &str, peer: &str| {
        json!({
            "op": "job-1", "branch": branch, "peer": peer,
            "attempt": 1, "fence": 1, "approved": true,
        })
    };

    // Branch `y` will belong to bob, so only the first of these early results counts.
    harness.shared.answer_as("ada", result("x", "ada"));
    harness.shared.answer_as("ada", result("y", "ada"));
    harness.pass(200);

    let listed = harness.call(async |executor| {
        executor.list(&ListFilter { limit: 9, ..ListFilter::default() }).await
    });
    assert!(listed.unwrap().is_empty());

    let mut input = with_work(&[("x", "ada"), ("y", "bob")]);
    input["operationId"] = "job-1".into();
    let id = harness.start("inspect", input.clone());
    assert_eq!(states(&harness.show_after(0, &id)), [Succeeded, Dispatched]);

    harness.shared.answer_as("bob", result("y", "bob"));
    assert_eq!((harness.wait(&id).state(), harness.published("ask").len()), ("SUCCEEDED", 0));

    // An operation id cannot get a second idempotency key, nor a key a second id.
    assert!(matches!(
        harness.try_start(Invocation::new("inspect", "other", input.clone())),
        Err(Error::KeyReused(_))
    ));

    input["operationId"] = "job-2".into();
    assert!(harness.rejection("inspect", input).starts_with("RUN_KEY_REUSED"));
}

#[test]
fn cooperative_cancellation_stops_only_the_peers_that_confirm() {
    let settling = inspect(Mode::FirstSuccess)
        .cooperative()
        .with_results(|results| results.wait_for_settled = true);
    let mut harness = ExecutorHarness::new(settling);
    let id = harness.start("inspect", site_input());
    harness.approve_request(0);
    harness.pass(300);

    // ada's approval has decided it. bob confirms his cancellation, and cyd cannot.
    let mut requests = harness.published("cancel");
    assert_eq!(
        requests[0],
        json!({"operationId": id, "branchId": "bob", "peerId": "bob", "attempt": 1, "fence": 1})
    );

    for (request, (peer, state)) in
        requests.iter_mut().zip([("bob", "stopped"), ("cyd", "unknown")])
    {
        request["state"] = state.into();
        harness.shared.send(&format!("crew.{peer}.cancelled"), request);
    }

    let done = harness.wait(&id);
    assert_eq!(
        (done.state(), states(&done)),
        ("SUCCEEDED", vec![Succeeded, Stopped, Indeterminate])
    );
    assert_eq!(
        (done.branches[2].cancellation.as_deref(), harness.published("cancel").len()),
        (Some("unknown"), 2)
    );
    assert_eq!(harness.cancel(&id).state(), "SUCCEEDED");
}

#[test]
fn cancelling_is_final_and_starts_no_further_attempt() {
    let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess).leased(3));
    harness.set_offline(&CREW);
    let id = harness.start("inspect", site_input());
    assert_eq!(harness.cancel(&id).state(), "CANCELLED");

    harness.approve_request(0);
    let settled = harness.show_after(SETTLEMENT_MS + 300, &id);
    assert_eq!(
        (settled.state(), states(&settled)),
        ("CANCELLED", vec![Succeeded, Indeterminate, Indeterminate])
    );
    assert_eq!((harness.published("ask").len(), harness.published("cancel").len()), (3, 0));
}

#[test]
fn an_in_memory_operation_is_unknown_after_a_restart() {
    let mut harness = ExecutorHarness::new(inspect(TWO_THIRDS).in_memory());
    let id = harness.start("inspect", site_input());
    assert!(!harness.show_after(100, &id).durable);
    assert!(harness.rejection("notify", site_input()).starts_with("RUN_KEY_REUSED"));
    harness.restart(0);
    assert!(harness.call(async move |executor| executor.wait(&id).await).unwrap().is_none());
}

#[test]
fn an_operation_resumes_only_under_its_own_bundle() {
    let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess));
    let id = harness.start("inspect", site_input());

    // The closure digest identifies the bundle of contract files.
    let original = std::mem::replace(&mut harness.setup.contract.closure_digest, "changed".into());
    harness.restart(0);
    harness.approve_request(0);
    assert_eq!(harness.show_after(2 * DEADLINE_MS, &id).state(), "RUNNING");

    let cancelled = id.clone();
    assert!(matches!(
        harness.call(async move |executor| executor.cancel(&cancelled).await),
        Err(Error::ContractChanged(_))
    ));
    assert!(harness.rejection("inspect", site_input()).starts_with("RUN_CONTRACT_CHANGED"));

    harness.setup.contract.closure_digest = original;
    harness.restart(1);
    harness.scheduler.kill(0);
    assert_eq!(harness.wait(&id).state(), "SUCCEEDED");
}

#[test]
fn stopping_records_what_was_published() {
    let mut harness = ExecutorHarness::new(inspect(TWO_THIRDS));
    harness.scheduler.kill(0);
    let id = harness.start("inspect", site_input());
    harness.call(async |executor| executor.run_until(async {}).await);
    assert_eq!(states(&harness.show_after(0, &id)), [Dispatched; 3]);
}

#[test]
fn stored_bytes_grow_linearly_with_the_audience() {
    let stored_bytes = |peers: usize| {
        let mut harness = ExecutorHarness::new(inspect(Mode::AllSuccessful));
        let crew: Vec<_> = (0..peers).map(|n| format!("p{n:04}")).collect();
        harness.set_crew(&crew.iter().map(String::as_str).collect::<Vec<_>>(), &[]);

        let id = harness.start("inspect", site_input());
        for batch in harness.published("ask").chunks(50) {
            batch.iter().for_each(|ask| {
                harness.shared.answer_as(ask["peer"].as_str().unwrap(), approval(ask))
            });
            harness.pass(30);
        }
        assert_eq!(harness.wait(&id).state(), "SUCCEEDED");
        assert_eq!(lock(&harness.shared.broker).publish_calls, 1);

        // One commit admits it, one records the dispatch, and one follows each batch of answers.
        let checker = lock(&harness.shared.checker);
        assert!(checker.commits <= 2 + peers / 50, "{} commits", checker.commits);
        checker.committed_bytes
    };
    let (hundred, thousand) = (stored_bytes(100), stored_bytes(1000));
    // Ten times the peers may cost ten times the bytes, with a margin of a fifth.
    assert!(thousand < 12 * hundred, "{hundred} and {thousand} bytes");
}

#[test]
fn a_lease_survives_an_outage_that_only_the_connection_or_only_a_renewal_notices() {
    // A frozen executor learns of the outage only from its client's count of reconnections. A
    // running one sees its renewals fail. In both cases the peers return just within a lease.
    for reconnects in [true, false] {
        let mut harness = ExecutorHarness::new(
            inspect(Mode::FirstSuccess)
                .one_eligible()
                .with(|interaction| interaction.deadline_ms = 60_000),
        );
        let id = harness.start("inspect", site_input());
        harness.pass(2 * LEASE_MS);
        if reconnects {
            harness.scheduler.freeze(0, 3 * LEASE_MS);
        } else {
            lock(&harness.shared.broker).down = true;
        }

        harness.pass(3 * LEASE_MS);
        let mut broker = lock(&harness.shared.broker);
        broker.down = false;
        if reconnects {
            broker.reconnections += 1;
        }
        broker.peers_return_ms = harness.shared.time.now_ms() + LEASE_MS - 1;
        drop(broker);
        assert_eq!(harness.show_after(4 * LEASE_MS, &id).branches[0].attempt, 1, "{reconnects}");
    }
}

#[test]
fn a_result_with_an_integer_beyond_64_bits_is_invalid_instead_of_rounded() {
    let mut harness = ExecutorHarness::new(inspect(Mode::FirstSuccess));
    let id = harness.start("inspect", site_input());

    // The field is inserted as text, because a `Value` would round it. `serial` tells the checker
    // the message's position.
    let reply = |harness: &ExecutorHarness, request: usize, total: &str| {
        let request = &harness.published("ask")[request];
        let fields = approval(request).to_string();
        let serial = lock(&harness.shared.broker).messages.len();
        let payload = fields.replacen('{', &format!(r#"{{"serial":{serial},"total":{total},"#), 1);
        let peer = request["peer"].as_str().expect("a peer");
        harness.shared.send(&format!("crew.{peer}.answer"), payload);
    };

    // ada sends 2^70 + 1. bob sends the largest `u64`, a float and a string, which are all valid.
    reply(&harness, 0, "1180591620717411303425");
    reply(&harness, 1, r#"[18446744073709551615, 1.18e21, "1180591620717411303425"]"#);

    let accepted = states(&harness.wait(&id)).into_iter().map(|state| state == Succeeded);
    assert_eq!(Vec::from_iter(accepted), [false, true, false]);
}
