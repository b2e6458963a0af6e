//! NATS operations must keep the invariants of `checker.rs` in every seeded run (a history). Two
//! executors run a random contract while they, the store, the broker and the answering peers
//! misbehave. `COUNTERSIGN_SIM_FIRST` and `COUNTERSIGN_SIM_SEEDS` select the histories.

use crate::contract::*;
use crate::harness::{Bug, CREW, ExecutorHarness, answer, site_input};
use crate::scheduler::{Scheduler, Time, lock};
use application_core::nats::definition::{Dispatch, Interaction};
use application_core::nats::{Invocation, Operation};
use domain_core::interaction::{BranchState, CompletionMode as Mode, Quorum, Unit, operation_id};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

const HISTORIES: u64 = 400;
const TICK_MS: u64 = 100;
/// Faults last beyond the deadline, and then end, so that every operation must settle.
const FAULTY_TICKS: u64 = 90;

fn random_interaction(dice: &Time) -> Interaction {
    let modes = [
        Mode::None,
        Mode::FirstSuccess,
        Mode::AllTerminal,
        Mode::AllSuccessful,
        TWO_THIRDS,
        Mode::Quorum(Quorum::Count(2)),
    ];
    let mode = modes[dice.below(6) as usize];

    let mut it = match dice.below(4) {
        0 if mode != modes[5] => inspect(mode).one_eligible(),
        1 => inspect(mode).declared(),
        _ => inspect(mode),
    };
    if dice.chance(50) {
        it = it.leased(1 + dice.below(3) as u32);
    }

    if dice.chance(30) {
        it = it.cooperative();
    }
    if dice.chance(30) {
        it.rule.unit = Unit::Branch;
    }

    it.rule.partial_on_timeout = dice.chance(50);
    it.with_results(|results| results.wait_for_settled = dice.chance(30))
}

struct History {
    harness: ExecutorHarness,
    /// The broker messages that the peers have seen.
    seen: usize,
    invocations: Vec<Invocation>,
}

impl History {
    fn run(seed: u64, bug: Option<Bug>) -> (BTreeSet<&'static str>, Vec<Operation>) {
        let interaction = random_interaction(&Time::new(!seed));
        let mut input = site_input();
        if matches!(interaction.dispatch, Dispatch::Branches(_)) {
            let work = ["ada", "ada", "ada", "bob", "cyd"].iter().zip(0..);
            input["work"] = work.map(|(peer, n)| json!({"branchId": format!("part-{n}"), "peerId": peer, "input": n})).collect();
        }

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
            seen: 0,
            invocations: invocations.collect(),
        };
        history.harness.shared.faulty.store(true, Relaxed);
        (0..2).for_each(|process| history.harness.restart(process));
        if seed % 4 == 3 {
            history.plan_outage();
        }

        for tick in 0..FAULTY_TICKS {
            history.act(tick);
            history.tick();
        }
        history.recover()
    }

    /// NATS is down for longer than a lease, and the peers return less than a lease after the
    /// executors.
    fn plan_outage(&mut self) {
        let (shared, dice) = (self.harness.shared.clone(), self.harness.shared.time.clone());
        lock(&shared.checker).has_reliable_peers = true;
        self.harness.scheduler.spawn(Scheduler::OUTSIDE, async move {
            dice.pass(dice.below(2_000)).await;
            lock(&shared.broker).down = true;
            dice.pass(LEASE_MS + dice.below(DEADLINE_MS)).await;
            let mut broker = lock(&shared.broker);
            broker.down = false;
            broker.reconnections += 1;
            broker.peers_return_ms = dice.now_ms() + dice.below(LEASE_MS);
        });
    }

    /// Clients repeat their calls on any executor, and processes and peers come and go.
    fn act(&mut self, tick: u64) {
        let (dice, harness) = (self.harness.shared.time.clone(), &mut self.harness);
        let process = dice.below(2) as usize;
        let executor = harness.executors[&process].clone();
        let invocation = self.invocations[dice.below(3) as usize].clone();
        let peer = CREW[dice.below(3) as usize];
        if dice.chance(if tick < 15 { 70 } else { 3 }) {
            let (executor, invocation) = (executor.clone(), invocation.clone());
            harness
                .scheduler
                .spawn(process, async move { drop(executor.start(&invocation).await) });
        }

        let has_reliable_peers = lock(&harness.shared.checker).has_reliable_peers;
        match dice.below(200) {
            0..6 => harness.restart(process),
            6..12 => harness.scheduler.freeze(process, dice.below(3_000)),
            12..20 if !has_reliable_peers => harness.set_offline(&[peer, CREW[0]]),
            20..24 => harness.set_offline(&[]),
            24 => harness.set_crew(&CREW, &[peer]),
            25..28 => harness.set_crew(&CREW, &[]),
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
        let new = lock(&self.harness.shared.broker).messages[self.seen..].to_vec();
        self.seen += new.len();

        for message in new.into_iter().filter(|message| matches!(message.kind(), "ask" | "cancel"))
        {
            let (shared, dice) = (self.harness.shared.clone(), self.harness.shared.time.clone());
            self.harness.scheduler.spawn(Scheduler::OUTSIDE, async move {
                let mut request = message.json();
                if message.kind() == "cancel" {
                    dice.pass(dice.below(3_000)).await;
                    request["state"] =
                        ["stopped", "already-completed", "unknown"][dice.below(3) as usize].into();
                    return shared.send(&format!("crew.{}.cancelled", message.peer()), request);
                }

                for _ in 0..[0, 1, 1, 1, 1, 2, 3][dice.below(7) as usize] {
                    dice.pass(dice.below([300, 2_500, 7_000][dice.below(3) as usize])).await;
                    let publisher =
                        if dice.chance(10) { CREW[dice.below(3) as usize] } else { message.peer() };
                    let valid = answer(&request, dice.chance(75));
                    shared
                        .answer_as(publisher, if dice.chance(5) { request.clone() } else { valid });
                }
            });
        }
    }

    fn recover(mut self) -> (BTreeSet<&'static str>, Vec<Operation>) {
        let shared = self.harness.shared.clone();
        shared.faulty.store(false, Relaxed);
        for tick in 0..900 {
            self.tick();
            if tick >= 40
                && lock(&shared.checker).operations.values().all(|operation| operation.settled)
            {
                break;
            }
        }

        let (broker, mut checker) = (lock(&shared.broker), lock(&shared.checker));
        checker.finished(&broker.messages);
        if self.harness.setup.contract.interactions["inspect"].delivery.ownership.is_none() {
            let requests = broker.messages.iter().filter(|it| it.kind() == "ask");
            for request in requests.map(|it| it.json()) {
                let mut branches =
                    checker.operations[request["op"].as_str().expect("an id")].branches.iter();
                let is_exhausted = branches
                    .any(|it| request["branch"] == it.id && it.state == BranchState::Exhausted);
                checker.require(!is_exhausted, "a stored request never counts as refused");
            }
        }
        (std::mem::take(&mut checker.violations), checker.operations.values().cloned().collect())
    }
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn histories_keep_the_invariants() {
    let first = variable("COUNTERSIGN_SIM_FIRST").unwrap_or(0);
    let count = variable("COUNTERSIGN_SIM_SEEDS").unwrap_or(HISTORIES);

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

    let expected = "SUCCEEDED,PARTIAL,FAILED,CANCELLED,INDETERMINATE,branch SUCCEEDED,branch UNSUCCESSFUL,branch EXHAUSTED,\
        branch REVOKED,branch STOPPED,branch INDETERMINATE,invalid,wrong-peer,late,stale,duplicate,branch-ended";
    let missed: Vec<_> = expected.split(',').filter(|case| !reached.contains(*case)).collect();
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
        let caught =
            (0..HISTORIES).find(|seed| History::run(*seed, Some(bug)).0.contains(invariant));
        println!(
            "{bug:?} is caught by seed {}",
            caught.unwrap_or_else(|| panic!("{bug:?} is not caught"))
        );
    }
}
