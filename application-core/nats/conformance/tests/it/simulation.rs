//! NATS operations must keep the invariants of `checker.rs` in every seeded run (a history). Two
//! executors run a random contract while they, the store, the broker and the answering peers
//! misbehave. `COUNTERSIGN_SIM_FIRST` and `COUNTERSIGN_SIM_SEEDS` select the histories.
//!
//! An operation sends a request (an `ask`, for one *branch*) to each peer of a crew, and its
//! completion mode decides it from their answers. It is *settled* when no work remains. With a
//! *lease*, a branch is retried if its peer stops pulling. `contract.rs` defines the operations.

use crate::contract::*;
use crate::harness::{Bug, CREW, ExecutorHarness, answer, site_input};
use crate::scheduler::{Scheduler, Time, lock};
use nats_core::definition::{Dispatch, Interaction};
use nats_core::interaction::{BranchState, CompletionMode as Mode, Quorum, Unit, operation_id};
use nats_core::{Invocation, Operation};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

const HISTORIES: u64 = 400;
const TICK_MS: u64 = 100;
/// Faults last beyond the deadline, and then end, so that every operation must settle.
const FAULTY_TICKS: u64 = 90;
/// During these first ticks, clients call often.
const STARTUP_TICKS: u64 = 15;
/// The bounds on the ticks after the faults, in which every operation must settle.
const MIN_RECOVERY_TICKS: u64 = 40;
const MAX_RECOVERY_TICKS: u64 = 900;
const EXECUTORS: usize = 2;

/// A random element. One that is listed several times is more likely.
fn pick<T: Copy>(random: &Time, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

/// `Time` is also the source of randomness, and `chance` takes a percentage.
fn random_interaction(random: &Time) -> Interaction {
    let two_votes = Mode::Quorum(Quorum::Count(2));
    let modes = [
        Mode::None,
        Mode::FirstSuccess,
        Mode::AllTerminal,
        Mode::AllSuccessful,
        TWO_THIRDS,
        two_votes,
    ];
    let mode = pick(random, &modes);

    let mut interaction = match random.below(4) {
        // Asking one peer at a time can never give two votes.
        0 if mode != two_votes => inspect(mode).one_eligible(),
        // The caller lists the branches in the input.
        1 => inspect(mode).declared(),
        _ => inspect(mode),
    };
    if random.chance(50) {
        let max_attempts = 1 + random.below(3) as u32;
        interaction = interaction.leased(max_attempts);
    }

    if random.chance(30) {
        // Peers are sent a `cancel` for their open branches.
        interaction = interaction.cooperative();
    }
    if random.chance(30) {
        interaction.rule.unit = Unit::Branch;
    }

    interaction.rule.partial_on_timeout = random.chance(50);
    interaction.with_results(|results| results.wait_for_settled = random.chance(30))
}

struct History {
    harness: ExecutorHarness,
    /// The number of broker messages that the peers have read.
    messages_read: usize,
    invocations: Vec<Invocation>,
}

impl History {
    /// Returns the violated invariants, and the operations in their final state.
    fn run(seed: u64, bug: Option<Bug>) -> (BTreeSet<&'static str>, Vec<Operation>) {
        // The inverted seed keeps these draws independent of those of the run itself.
        let interaction = random_interaction(&Time::new(!seed));
        let mut input = site_input();
        if matches!(interaction.dispatch, Dispatch::Branches(_)) {
            // One peer has several branches, so that counting peers and branches differs.
            let work = ["ada", "ada", "ada", "bob", "cyd"].iter().zip(0..);
            input["work"] = work
                .map(|(peer, n)| json!({"branchId": format!("part-{n}"), "peerId": peer, "input": n}))
                .collect();
        }

        // The pipelines `notify` and `record` publish the results, so they need some.
        let names = if interaction.results.is_some() {
            ["inspect", "notify", "record"]
        } else {
            ["inspect"; 3]
        };
        let invocations = names
            .iter()
            .zip(0..)
            .map(|(name, n)| Invocation::new(*name, format!("key-{n}"), input.clone()));

        let mut history = Self {
            harness: ExecutorHarness::seeded(seed, bug, interaction),
            messages_read: 0,
            invocations: invocations.collect(),
        };
        history.harness.shared.faulty.store(true, Relaxed);
        (0..EXECUTORS).for_each(|process| history.harness.restart(process));
        // Every fourth history has an outage of NATS.
        if seed % 4 == 3 {
            history.plan_outage();
        }

        for tick in 0..FAULTY_TICKS {
            history.call_and_disrupt(tick);
            history.tick();
        }
        history.recover()
    }

    /// NATS is down for longer than a lease, and the peers return less than a lease after the
    /// executors.
    fn plan_outage(&mut self) {
        let (shared, random) = (self.harness.shared.clone(), self.harness.shared.time.clone());
        lock(&shared.checker).has_reliable_peers = true;
        self.harness.scheduler.spawn(Scheduler::OUTSIDE, async move {
            random.pass(random.below(2_000)).await;
            lock(&shared.broker).down = true;
            random.pass(LEASE_MS + random.below(DEADLINE_MS)).await;
            let mut broker = lock(&shared.broker);
            broker.down = false;
            broker.reconnections += 1;
            broker.peers_return_ms = random.now_ms() + random.below(LEASE_MS);
        });
    }

    /// Clients repeat their calls on any executor, and processes and peers come and go.
    fn call_and_disrupt(&mut self, tick: u64) {
        let (random, harness) = (self.harness.shared.time.clone(), &mut self.harness);
        let process = random.below(EXECUTORS as u64) as usize;
        let executor = harness.executors[&process].clone();
        let invocation = self.invocations[random.below(3) as usize].clone();
        let peer = pick(&random, &CREW);
        let call_percent = if tick < STARTUP_TICKS { 70 } else { 3 };
        if random.chance(call_percent) {
            let (executor, invocation) = (executor.clone(), invocation.clone());
            harness
                .scheduler
                .spawn(process, async move { drop(executor.start(&invocation).await) });
        }

        let has_reliable_peers = lock(&harness.shared.checker).has_reliable_peers;
        // Each range's width is that incident's chance in 200. `set_crew` revokes its second list.
        match random.below(200) {
            // A crash, or a suspension as by SIGSTOP.
            0..6 => harness.restart(process),
            6..12 => harness.scheduler.freeze(process, random.below(3_000)),
            // Peers stop pulling, or all return.
            12..20 if !has_reliable_peers => harness.set_offline(&[peer, CREW[0]]),
            20..24 => harness.set_offline(&[]),
            // A peer's authorization is revoked, or all are restored.
            24 => harness.set_crew(&CREW, &[peer]),
            25..28 => harness.set_crew(&CREW, &[]),
            // A client cancels its operation. `planner` is the executors' own name.
            28 => {
                let id = operation_id("planner", &harness.setup.contract.digest, &invocation.key);
                harness.scheduler.spawn(process, async move { drop(executor.cancel(&id).await) });
            }
            _ => {}
        }
    }

    /// Peers answer new messages: late, twice, never, with garbage or under another peer's name.
    fn tick(&mut self) {
        self.harness.pass(TICK_MS);
        let new = lock(&self.harness.shared.broker).messages[self.messages_read..].to_vec();
        self.messages_read += new.len();

        for message in new.into_iter().filter(|message| matches!(message.kind(), "ask" | "cancel"))
        {
            let (shared, random) = (self.harness.shared.clone(), self.harness.shared.time.clone());
            self.harness.scheduler.spawn(Scheduler::OUTSIDE, async move {
                let mut request = message.json();
                if message.kind() == "cancel" {
                    random.pass(random.below(3_000)).await;
                    request["state"] =
                        pick(&random, &["stopped", "already-completed", "unknown"]).into();
                    return shared.send(&format!("crew.{}.cancelled", message.peer()), request);
                }

                let answers: u32 = pick(&random, &[0, 1, 1, 1, 1, 2, 3]);
                for _ in 0..answers {
                    // The longest of these delays can exceed the deadline.
                    let longest_delay_ms = pick(&random, &[300, 2_500, 7_000]);
                    random.pass(random.below(longest_delay_ms)).await;

                    let is_forged = random.chance(10);
                    let publisher = if is_forged { pick(&random, &CREW) } else { message.peer() };
                    let approves = random.chance(75);
                    // An echo of the request lacks the verdict, so it is invalid.
                    let is_garbage = random.chance(5);
                    let payload =
                        if is_garbage { request.clone() } else { answer(&request, approves) };
                    shared.answer_as(publisher, payload);
                }
            });
        }
    }

    /// Ends the faults, lets the operations settle, and runs the final checks.
    fn recover(mut self) -> (BTreeSet<&'static str>, Vec<Operation>) {
        let shared = self.harness.shared.clone();
        shared.faulty.store(false, Relaxed);
        for tick in 0..MAX_RECOVERY_TICKS {
            self.tick();
            if tick >= MIN_RECOVERY_TICKS
                && lock(&shared.checker).operations.values().all(|operation| operation.settled)
            {
                break;
            }
        }

        let (broker, mut checker) = (lock(&shared.broker), lock(&shared.checker));
        checker.finished(&broker.messages);

        // Without leases, a branch can use up its attempts only if the broker refuses its request.
        if self.harness.setup.contract.interactions["inspect"].delivery.ownership.is_none() {
            let requests = broker.messages.iter().filter(|message| message.kind() == "ask");
            for request in requests.map(|message| message.json()) {
                let mut branches =
                    checker.operations[request["op"].as_str().expect("an id")].branches.iter();
                let is_exhausted = branches.any(|branch| {
                    request["branch"] == branch.id && branch.state == BranchState::Exhausted
                });
                checker.require(!is_exhausted, "a stored request never counts as refused");
            }
        }
        (std::mem::take(&mut checker.violations), checker.operations.values().cloned().collect())
    }
}

fn number_from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn histories_keep_the_invariants() {
    let first = number_from_env("COUNTERSIGN_SIM_FIRST").unwrap_or(0);
    let count = number_from_env("COUNTERSIGN_SIM_SEEDS").unwrap_or(HISTORIES);

    let mut reached = BTreeSet::new();
    for seed in first..first + count {
        let (violations, operations) = History::run(seed, None);
        assert!(
            violations.is_empty(),
            "seed {seed} violates {violations:?}: {}",
            json!(operations)
        );

        for operation in operations {
            reached.insert(operation.state().to_owned());
            reached.extend(
                operation.branches.iter().map(|branch| format!("branch {}", branch.state.as_str())),
            );
            reached.extend(operation.ignored.into_keys());
        }
    }

    // A full run must reach every outcome, branch state and reason to ignore a peer's result.
    let outcomes = ["SUCCEEDED", "PARTIAL", "FAILED", "CANCELLED", "INDETERMINATE"];
    let branch_states = [
        "branch SUCCEEDED",
        "branch UNSUCCESSFUL",
        "branch EXHAUSTED",
        "branch REVOKED",
        "branch STOPPED",
        "branch INDETERMINATE",
    ];
    let ignored_results = ["invalid", "wrong-peer", "late", "stale", "duplicate", "branch-ended"];
    let expected = outcomes.into_iter().chain(branch_states).chain(ignored_results);
    let missed: Vec<_> = expected.filter(|case| !reached.contains(*case)).collect();
    assert!(count < HISTORIES || missed.is_empty(), "no history reached {missed:?}");
}

#[test]
fn a_seed_determines_its_history() {
    for seed in 0..10 {
        assert_eq!(History::run(seed, None), History::run(seed, None));
    }
}

#[test]
fn planted_bugs_are_caught() {
    for (bug, invariant) in [
        (Bug::NoCompareAndSet, "one decision per operation"),
        (Bug::CountBranchesForPeers, "one vote per unit"),
        (Bug::NoFenceCheck, "no stale vote"),
        (Bug::TrustPayloadForPeer, "no forged vote"),
        (Bug::AcknowledgeBeforeCommit, "no timely vote is lost"),
        (Bug::DeadlineIgnoresBacklog, "no timely vote is lost"),
        (Bug::NoMessageId, "one request per attempt"),
    ] {
        let catching_seed = (0..HISTORIES).find(|seed| {
            let (violations, _) = History::run(*seed, Some(bug));
            violations.contains(invariant)
        });
        let seed = catching_seed.unwrap_or_else(|| panic!("{bug:?} is not caught"));
        println!("{bug:?} is caught by seed {seed}");
    }
}
