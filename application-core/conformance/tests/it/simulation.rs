//! The shipped relay through seeded histories: as it is, and with mistakes planted around it.

mod subscriptions;

use crate::sim::{Bug, Plan, play};
use conformance::broker::BrokerBug;
use conformance::store::StoreBug;
use std::collections::BTreeMap;

/// Histories in which every planted mistake has to show.
const SEEDS_FOR_A_BUG: u64 = 200;

/// What a run has to meet, or it shows nothing.
const MET: [&str; 22] = [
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

/// `COUNTERSIGN_SIM_SEEDS=100000` plays more, `COUNTERSIGN_SIM_FIRST` begins elsewhere.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let number = |name, otherwise| {
        std::env::var(name).map_or(otherwise, |text| text.parse().expect("a number"))
    };
    let first = number("COUNTERSIGN_SIM_FIRST", 0);
    first..first + number("COUNTERSIGN_SIM_SEEDS", count)
}

#[test]
fn nothing_is_lost_invented_stuck_or_out_of_order() {
    let seeds = seeds(250).count();
    let mut met = BTreeMap::new();
    for seed in self::seeds(250) {
        for (what, times) in sound(Plan::storm(seed)) {
            *met.entry(what).or_insert(0) += times;
        }
    }
    println!("{seeds} histories: {met:?}");
    let missing: Vec<_> = MET.iter().filter(|what| !met.contains_key(*what)).collect();
    assert!(seeds < 100 || missing.is_empty(), "never met: {missing:?}");
}

/// A claim for each record is the same relay. With so many windows, one is opened by a commit without an answer while
/// its event gets into trouble elsewhere (S5).
#[test]
fn windows_of_one_record_hold_the_same() {
    for seed in seeds(250) {
        sound(Plan {
            records: 1,
            ..Plan::storm(seed)
        });
    }
}

/// Without faults every event is sent once, and nobody asks the store for no reason.
#[test]
fn on_a_good_day_every_event_is_sent_once() {
    for seed in 0..50 {
        let met = sound(Plan {
            fair: true,
            ..Plan::storm(seed)
        });
        assert_eq!(met.get("repeated record"), None, "seed {seed}: {met:?}");
        assert!(
            met["reading"] < 3 * met["window"] + 1_000,
            "seed {seed}: {met:?}"
        );
    }
}

/// Plays a history that has to end well; a failure tells its last steps.
fn sound(plan: Plan) -> BTreeMap<&'static str, u64> {
    let report = play(plan);
    let Some(finding) = report.finding else {
        return report.counts;
    };
    let again = play(Plan { told: true, ..plan });
    for step in &again.steps {
        eprintln!("{step}");
    }
    let seed = plan.seed;
    assert_eq!(
        again.finding.as_ref(),
        Some(&finding),
        "seed {seed} does not replay"
    );
    panic!(
        "seed {seed}: {finding}; COUNTERSIGN_SIM_FIRST={seed} COUNTERSIGN_SIM_SEEDS=1 replays it"
    );
}

/// The simulation finds the mistake, by what the mistake does.
fn shows(bug: Bug, expected: &[&str]) {
    for seed in 0..SEEDS_FOR_A_BUG {
        let plan = Plan {
            bug: Some(bug),
            ..Plan::storm(seed)
        };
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
                shows($bug, &[$($finding),+]);
            }
        )+
    };
}

planted! {
    settling_a_range: Bug::Store(StoreBug::SettlesRange) => "never sent";
    reading_forward: Bug::Store(StoreBug::ReadsForward) => "comes after";
    settling_without_a_lease: Bug::Store(StoreBug::SettlesWithoutLease) => "without a lease";
    parking_what_was_released: Bug::Store(StoreBug::ParksWithoutRevision) => "stuck";
    // The events behind a second failed event overtake it, and its requeue then delivers it out of order.
    releasing_later_trouble: Bug::Store(StoreBug::ReleasesEverything) => "comes after";
    blaming_a_batch: Bug::Store(StoreBug::BlamesBatch) => "given up" | "keeps back";
    sending_after_a_gap: Bug::Broker(BrokerBug::IgnoresFollows) => "comes after";
    sending_before_it_is_written: Bug::SendsBeforeOpened => "not opened";
}
