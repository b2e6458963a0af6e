//! The relay must not lose, invent, strand or reorder an event in any seeded simulation run (a
//! history). To show that the checks work, each test in `planted!` injects a bug, and expects the
//! violation after `=>`.
//!
//! `play` runs one history from its `Plan`, in which `records` is the largest batch. The report has
//! the first violation as its `finding`.

mod subscriptions;

use crate::sim::{Bug, LEASE, Plan, play};
use conformance::broker::BrokerBug;
use conformance::store::StoreBug;
use std::collections::BTreeMap;

/// Every injected bug must be detected within this many histories.
const SEEDS_FOR_A_BUG: u64 = 200;

/// The number of histories in the main tests, unless the environment sets another.
const DEFAULT_SEEDS: u64 = 250;

/// A run with fewer histories than this need not reach every situation.
const SEEDS_FOR_COVERAGE: usize = 100;

/// The situations that a run must cover to be meaningful, by the labels under which `sim` counts
/// them. A "window" is a batch, a "reading" is a fetch, and a "fence" is an operator's pause. A
/// "fenced write" has lost its lease, and a "stale write" is based on an outdated fetch.
const REQUIRED_COVERAGE: [&str; 22] = [
    "commit without an answer",
    "crash",
    "disposition",
    "event given up",
    "failed lane",
    "failed producer",
    "fence",
    "fenced write",
    "freeze",
    "late acknowledgement",
    "orderly end",
    "parking",
    "refused window",
    "repeated record",
    "rest of a reading",
    "rollback",
    "short window",
    "stale write",
    "stop",
    "store away",
    "unread contracts",
    "whole window",
];

/// `COUNTERSIGN_SIM_SEEDS` sets the number of histories, and `COUNTERSIGN_SIM_FIRST` the first
/// seed.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let number = |name, otherwise| {
        std::env::var(name).map_or(otherwise, |text| text.parse().expect("a number"))
    };
    let first = number("COUNTERSIGN_SIM_FIRST", 0);
    first..first + number("COUNTERSIGN_SIM_SEEDS", count)
}

#[test]
fn nothing_is_lost_invented_stuck_or_out_of_order() {
    let histories = seeds(DEFAULT_SEEDS).count();
    let mut covered = BTreeMap::new();
    for seed in seeds(DEFAULT_SEEDS) {
        for (situation, times) in assert_passes(Plan::with_faults(seed)) {
            *covered.entry(situation).or_insert(0) += times;
        }
    }

    println!("{histories} histories: {covered:?}");
    let missing: Vec<_> =
        REQUIRED_COVERAGE.iter().filter(|situation| !covered.contains_key(*situation)).collect();
    assert!(histories < SEEDS_FOR_COVERAGE || missing.is_empty(), "never met: {missing:?}");
}

/// With one record per batch there are enough batches that one is opened by an indeterminate commit
/// while its event fails elsewhere (rule S5 of `docs/internals/protocol.md`).
#[test]
fn invariants_hold_with_single_record_batches() {
    for seed in seeds(DEFAULT_SEEDS) {
        assert_passes(Plan { records: 1, ..Plan::with_faults(seed) });
    }
}

/// When a log in the database replaces the broker, a failover can take back published events.
#[test]
fn a_log_keeps_every_event_in_order_through_failovers() {
    let mut failovers = 0;
    for seed in seeds(120) {
        let records = if seed.is_multiple_of(2) { 1 } else { 8 };
        let covered = assert_passes(Plan { uses_log: true, records, ..Plan::with_faults(seed) });
        failovers += covered.get("failover").unwrap_or(&0);
    }
    assert!(failovers > 0);
}

/// There is only one relay, because another would take over the work of one that hangs.
#[test]
fn resumes_after_store_calls_have_waited_for_each_other() {
    let mut slow_calls = 0;
    for seed in seeds(25) {
        let covered = assert_passes(Plan {
            relays: 1,
            longest_store_delay: 3 * LEASE,
            ..Plan::with_faults(seed)
        });
        slow_calls += covered.get("slow store call").unwrap_or(&0);
    }
    assert!(slow_calls > 0);
}

/// Without faults, every event is sent once and the store gets no needless calls.
#[test]
fn sends_every_event_once_without_faults() {
    for seed in 0..50 {
        let covered = assert_passes(Plan { fault_free: true, ..Plan::with_faults(seed) });
        assert_eq!(covered.get("repeated record"), None, "seed {seed}: {covered:?}");

        let (fetches, batches) = (covered["reading"], covered["window"]);
        let allowance_for_idle_polls = 3_000;
        assert!(fetches < 3 * batches + allowance_for_idle_polls, "seed {seed}: {covered:?}");
    }
}

/// Runs a history that must pass, and returns how often each situation occurred. A failure is run
/// again with tracing, to print its last steps.
fn assert_passes(plan: Plan) -> BTreeMap<&'static str, u64> {
    let report = play(plan);
    let Some(finding) = report.finding else {
        return report.counts;
    };

    let replayed = play(Plan { traced: true, ..plan });
    for step in &replayed.steps {
        eprintln!("{step}");
    }

    let seed = plan.seed;
    assert_eq!(replayed.finding.as_ref(), Some(&finding), "seed {seed} does not replay");
    panic!(
        "seed {seed}: {finding}; COUNTERSIGN_SIM_FIRST={seed} COUNTERSIGN_SIM_SEEDS=1 replays it"
    );
}

/// Asserts that the simulation detects the bug by one of the expected symptoms.
fn assert_detected(bug: Bug, expected: &[&str]) {
    for seed in 0..SEEDS_FOR_A_BUG {
        // This bug exists only where a log in the database replaces the broker.
        let uses_log = bug == Bug::OverlapsLogBatches;
        let plan = Plan { bug: Some(bug), uses_log, ..Plan::with_faults(seed) };
        if let Some(finding) = play(plan).finding {
            println!("{bug:?}, seed {seed}: {finding}");
            let found = expected.iter().any(|text| finding.contains(text));
            assert!(found, "{bug:?}, seed {seed}: {finding}");
            return;
        }
    }
    panic!("{bug:?} does not show in {SEEDS_FOR_A_BUG} histories");
}

macro_rules! planted {
    ($($name:ident: $bug:expr => $($finding:literal)|+;)+) => {
        $(
            #[test]
            fn $name() {
                assert_detected($bug, &[$($finding),+]);
            }
        )+
    };
}

planted! {
    settling_a_range: Bug::Store(StoreBug::SettlesRange) => "never sent";
    reading_forward: Bug::Store(StoreBug::ReadsForward) => "comes after";
    settling_without_a_lease: Bug::Store(StoreBug::SettlesWithoutLease) => "without a lease";
    parking_what_was_released: Bug::Store(StoreBug::ParksWithoutRevision) => "stuck";
    // The events behind a second failed event overtake it, and its requeue then delivers it out of
    // order.
    releasing_past_a_failed_event: Bug::Store(StoreBug::ReleasesEverything) => "comes after";
    blaming_a_batch: Bug::Store(StoreBug::BlamesBatch) => "given up" | "a blocked event";
    sending_after_a_gap: Bug::Broker(BrokerBug::IgnoresFollows) => "comes after";
    sending_before_it_is_written: Bug::SendsBeforeOpened => "not opened";
    overlapping_a_logs_batches: Bug::OverlapsLogBatches => "comes after";
}
