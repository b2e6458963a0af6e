//! A subscription that delivers to workers recovers within its deadlines, in virtual time.

use super::{SECOND, Traffic, accepts_everything, plan, run_expecting_accepted};
use crate::sim::keyed::{History, Plan, WorkerPlan};
use std::ops::Range;
use std::time::Duration;

const SEEDS: Range<u64> = 0..10;

/// A worker for every event.
fn worker(lifetime: Range<Duration>) -> WorkerPlan {
    WorkerPlan { lifetime, handles: |_| true, poison: None, restart: SECOND }
}

fn from(start: Duration) -> Range<Duration> {
    start..Duration::MAX
}

/// The events arrive at the start, and the handlers' time limit is 15 minutes.
fn backlog(events: u32, keys: u32, workers: Vec<WorkerPlan>) -> Plan {
    let traffic = Traffic { events, keys, interval: Duration::ZERO };
    let mut plan = Plan { workers, ..plan(traffic, accepts_everything()) };
    plan.policy.attempt_timeout = Some(Duration::from_mins(15));
    plan
}

fn last_accepted(history: &History) -> Duration {
    *history.accepted.values().max().expect("an event")
}

/// Five failing keys would open the circuit breaker, and 32 fill the slots.
#[test]
fn events_wait_for_a_worker_and_follow_its_return_within_two_seconds() {
    let returns_at = SECOND * 600;
    for (seed, keys) in [1, 4, 5, 8, 100].into_iter().enumerate() {
        let mut plan = backlog(keys, keys, vec![worker(from(returns_at))]);
        plan.duration = returns_at + SECOND * 60;
        plan.policy.retry_schedule.truncate(1);

        let history = run_expecting_accepted(seed as u64, plan, keys as usize);

        let (_, first_request) = history.requests[0];
        let (_, eighth_request) = history.requests[(keys as usize).min(8) - 1];
        assert!(returns_at <= first_request && eighth_request < returns_at + SECOND * 2, "{keys}");
        assert_eq!((history.holds, history.requests.len()), (0, keys as usize));

        // The wait pages, and costs two offers a second however many events wait.
        assert!(history.pauses.iter().all(|reason| reason.starts_with("no running worker")));
        assert!(!history.pauses.is_empty() && history.stalled.is_empty());
        assert!(history.resumed_at < returns_at + SECOND * 2, "{:?}", history.resumed_at);
        assert!(history.offers < 1_200 + 4 * keys as usize, "{}", history.offers);
    }
}

#[test]
fn events_without_a_handler_do_not_delay_the_others() {
    let even_keys = WorkerPlan { handles: |key| key % 2 == 0, ..worker(from(Duration::ZERO)) };
    let history = run_expecting_accepted(0, backlog(200, 200, vec![even_keys]), 100);

    // Eight slots need five seconds for them, at two handlers and polls a second.
    assert!(last_accepted(&history) < SECOND * 8, "{:?}", last_accepted(&history));
    assert_eq!(history.holds, 0);
    assert!(history.resumed_at >= SECOND * 120, "the stall must last until the process stops");
}

#[test]
fn polls_for_outcomes_quickly_only_while_an_event_waits_for_one() {
    // Twenty events a second for five seconds, whose handlers end before the worker's next claim.
    let polls_with = |keys| {
        let traffic = Traffic { events: 100, keys, interval: SECOND / 20 };
        let workers = vec![worker(from(Duration::ZERO))];
        let mut plan =
            Plan { workers, latency: Duration::ZERO, ..plan(traffic, accepts_everything()) };
        plan.policy.attempt_timeout = Some(Duration::from_mins(15));

        let history = run_expecting_accepted(0, plan, 100);
        history.polls as f64 / last_accepted(&history).as_secs_f64()
    };

    assert!(polls_with(100) < 12.0, "{} polls a second", polls_with(100));
    assert!(polls_with(1) > 30.0, "{} polls a second", polls_with(1));
}

#[test]
fn a_killed_workers_events_are_applied_within_twenty_seconds() {
    let killed_at = SECOND / 5;
    for seed in SEEDS {
        let keys = [1, 4, 8][seed as usize % 3];
        let workers = vec![worker(Duration::ZERO..killed_at), worker(from(SECOND))];
        let plan = Plan { latency: SECOND * 3 / 20, ..backlog(keys, keys, workers) };

        let history = run_expecting_accepted(seed, plan, keys as usize);

        assert_eq!(history.requests.len(), 2 * keys as usize, "seed {seed}");
        assert!(last_accepted(&history) < killed_at + SECOND * 20, "{:?}", last_accepted(&history));
    }
}

#[test]
fn only_the_event_that_crashes_a_worker_is_held_however_slowly_that_restarts() {
    for seed in SEEDS {
        let restart = SECOND * [1, 10, 20, 120, 600][seed as usize % 5];
        let poison = Some(seed as usize % 4);
        let mut plan =
            backlog(4, 4, vec![WorkerPlan { poison, restart, ..worker(from(Duration::ZERO)) }]);
        plan.duration = restart * 4 + SECOND * 60;
        plan.policy.attempt_timeout = Some(SECOND * 3);
        plan.policy.retry_schedule = vec![SECOND; 2];

        assert_eq!(run_expecting_accepted(seed, plan, 3).holds, 1, "seed {seed}");
    }
}

/// `serve` is stopped or killed five times, beside a worker that is killed and one that starts late.
#[test]
fn keeps_the_order_and_loses_nothing_through_restarts() {
    for seed in SEEDS {
        let workers = vec![worker(Duration::ZERO..SECOND * 3), worker(from(SECOND * 40))];
        let mut plan = Plan { faults: 5, duration: SECOND * 300, ..backlog(120, 12, workers) };
        plan.policy.concurrency = [2, 32][seed as usize % 2];

        assert_eq!(run_expecting_accepted(seed, plan, 120).holds, 0, "seed {seed}");
    }
}
