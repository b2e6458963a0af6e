//! A subscription never strands an event that its receiver would accept, and pages exactly while it
//! is stuck.
//!
//! The tests run in virtual time. Five failing keys open the circuit breaker, which then sends only
//! probes. It gives up a probe, by dead-lettering it, only if the answer is 422 and a later event
//! of its key is waiting. A probe is a trial request, and to page is to report a stall.
//!
//! `Plan::of(events, end)` delivers the events, and repairs the receiver at `end`. Every run also
//! checks the simulation's liveness rules, which is all that some of the tests assert.

use super::{SEEDS_FOR_A_BUG, seeds};
use crate::sim::liveness::plan::{Bug, Event, Failure, Incident, Plan};
use crate::sim::liveness::state::History;
use crate::sim::liveness::{HOUR, MINUTE, SECOND, play};
use std::collections::BTreeSet;
use std::time::Duration;

/// The second argument of `play`, which says whether to print a run's last steps.
const VERBOSE: bool = true;
const QUIET: bool = false;

/// The situations that a long run must include, by the labels under which the simulation notes
/// them. A "leftover" is a request that was in flight when the breaker closed. A "hold" keeps a
/// record for an operator, and an "early retry" is a retry of a record that an operator released.
const REQUIRED_COVERAGE: [&str; 11] = [
    "dead-lettered probe",
    "early retry",
    "failed leftover",
    "full storage",
    "parallel probes",
    "reading ahead",
    "reopened hold",
    "skip in flight",
    "two processes",
    "widespread holds",
    "widespread retries",
];

fn run_without_violation(plan: Plan) -> History {
    let history = play(plan, VERBOSE);
    assert_eq!(history.violation, None);
    history
}

/// Events that all arrive at the start. Event `n` has the key `n % keys`.
struct Backlog {
    keys: usize,
    events_per_key: usize,
}

impl Backlog {
    fn healthy(self) -> Vec<Event> {
        let event =
            |index: usize| Event { key: index % self.keys, at: Duration::ZERO, poison: None };
        (0..self.keys * self.events_per_key).map(event).collect()
    }

    /// The receiver answers the first `count` events of each key with `status`.
    fn rejecting_first(self, count: usize, status: u16) -> Vec<Event> {
        let rejected = self.keys * count;
        let mut events = self.healthy();
        for event in events.iter_mut().take(rejected) {
            event.poison = Some(Failure::Status(status));
        }
        events
    }
}

/// A run of a single seed prints its last steps.
#[test]
fn makes_progress_and_pages_only_while_stuck() {
    let (seeds, mut met, mut violations) = (seeds(100), BTreeSet::new(), Vec::new());
    let count = seeds.end - seeds.start;
    let is_verbose = count == 1;
    for seed in seeds {
        let history = play(Plan::random(seed), is_verbose);
        violations.extend(history.violation.map(|text| format!("seed {seed}: {text}")));
        met.extend(history.met);
    }
    assert!(violations.is_empty(), "{violations:#?}");

    let missing =
        Vec::from_iter(REQUIRED_COVERAGE.iter().filter(|situation| !met.contains(*situation)));
    assert!(count < SEEDS_FOR_A_BUG || missing.is_empty(), "never met: {missing:?}");
}

/// During a database outage, one slow store call delays all others, which must not deadlock.
#[test]
fn resumes_after_store_calls_have_waited_for_each_other() {
    for seed in seeds(25) {
        // Three times the relay's default lease.
        let mut plan = Plan { longest_store_delay: SECOND * 15, ..Plan::random(seed) };
        // The outage starts at one of 25 moments in the first second.
        plan.incidents.push((Duration::from_millis(seed % 25 * 40), Incident::DatabaseOutage));
        plan.incidents.sort_by_key(|(at, _)| *at);

        assert_eq!(play(plan, QUIET).violation, None, "seed {seed}");
    }
}

/// Each planted bug must violate its liveness rule, whose name starts the violation's text.
#[test]
fn notices_each_missing_rule() {
    for (bug, rule) in [
        (Bug::NeverGivesUpAProbe, "Completion"),
        (Bug::GivesUpAnyRejectedProbe, "Restraint"),
        (Bug::NeverReadsAhead, "NoIdleSlot"),
        (Bug::HeldKeysAreNotFailing, "Widespread"),
        (Bug::PagesWithoutWork, "PagesEnd"),
        (Bug::WaitsForAHungProbe, "Recovery"),
        (Bug::ForgetsDeadLetters, "Finality"),
        (Bug::RefetchesStoredRecords, "Backoff"),
    ] {
        let found = (0..SEEDS_FOR_A_BUG).find(|seed| {
            let history = play(Plan { bug: Some(bug), ..Plan::random(*seed) }, QUIET);
            history.violation.is_some_and(|text| text.starts_with(rule))
        });
        println!("{bug:?}: seed {found:?}");
        assert!(found.is_some(), "{bug:?}");
    }
}

#[test]
fn stays_on_one_key_and_doubles_the_wait_until_a_success() {
    let keys = 8;
    let events = Backlog { keys, events_per_key: 5 }.rejecting_first(3, 422);
    let history = run_without_violation(Plan::of(events, HOUR));

    // The three rejected events of one key are dead-lettered first, after these waits in seconds.
    // The first event of a key has the key's number.
    let (first_key, _) = history.dead_letters[0];
    let tolerance_seconds = 12;
    let mut previous = Duration::ZERO;
    for (&(event, at), wait) in history.dead_letters.iter().zip([30, 60, 120]) {
        assert_eq!(event % keys, first_key);
        assert!((wait..wait + tolerance_seconds).contains(&(at - previous).as_secs()), "{at:?}");
        previous = at;
    }
    // Each of the eight keys has three rejected events and two accepted ones.
    assert_eq!((history.dead_letters.len(), history.accepted.len()), (24, 16));
}

#[test]
fn gives_up_nothing_without_a_422_a_successor_or_a_dead_letter_topic() {
    struct Case {
        status: u16,
        events_per_key: usize,
        has_dead_letters: bool,
    }

    let keys = 5;
    for Case { status, events_per_key, has_dead_letters } in [
        Case { status: 400, events_per_key: 2, has_dead_letters: true },
        Case { status: 401, events_per_key: 2, has_dead_letters: true },
        Case { status: 422, events_per_key: 1, has_dead_letters: true },
        Case { status: 422, events_per_key: 2, has_dead_letters: false },
    ] {
        let events = Backlog { keys, events_per_key }.rejecting_first(1, status);
        let history =
            run_without_violation(Plan { has_dead_letters, ..Plan::of(events, MINUTE * 10) });
        assert_eq!(history.accepted.len(), keys * events_per_key);

        // No key was held for an operator either. A key's first stored record blocks the others.
        let (_, store_before_repair) = &history.samples[0];
        assert!(store_before_repair.keys.values().all(|rows| !rows[0].is_held()));
    }
}

#[test]
fn twelve_hours_of_rejections_cost_about_150_dead_letters() {
    // The wait between dead letters grows to five minutes, which gives 144 in twelve hours.
    let events = Backlog { keys: 20, events_per_key: 10 }.rejecting_first(10, 422);
    let count = run_without_violation(Plan::of(events, HOUR * 12)).dead_letters.len();
    assert!((120..=150).contains(&count), "{count}");
}

#[test]
fn withdraws_the_page_for_a_database_outage_although_every_request_hangs() {
    let incidents = vec![
        (Duration::ZERO, Incident::Outage(Some(Failure::Hang))),
        (Duration::ZERO, Incident::DatabaseOutage),
    ];
    run_without_violation(Plan {
        incidents,
        timeout: MINUTE * 15,
        ..Plan::of(Backlog { keys: 3, events_per_key: 1 }.healthy(), MINUTE * 5)
    });
}

#[test]
fn keeps_probing_while_earlier_probes_time_out() {
    let incidents = vec![
        (Duration::ZERO, Incident::Outage(Some(Failure::Status(503)))),
        (MINUTE, Incident::Outage(Some(Failure::Hang))),
        (MINUTE * 8, Incident::Outage(None)),
    ];

    let history = run_without_violation(Plan {
        incidents,
        timeout: MINUTE * 5,
        ..Plan::of(Backlog { keys: 60, events_per_key: 1 }.healthy(), HOUR)
    });
    let resumed_at = history.accepted.into_values().min().unwrap();
    assert!(resumed_at < MINUTE * 8 + SECOND * 20, "{resumed_at:?}");

    let probes = history.requests.iter().filter(|(_, at)| (MINUTE * 2..MINUTE * 8).contains(at));
    // At most one probe every ten seconds, for six minutes.
    assert!(probes.count() <= 37);
}
