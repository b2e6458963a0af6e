//! Delivery by key sends different keys concurrently and each key in order, and commits no offset
//! past an unfinished record. A circuit breaker tells a receiver's outage from poison messages, and
//! the rate adapts to throttling. These are rules R7 to R9 of `docs/internals/protocol.md`, tested
//! in virtual time.
//!
//! A receiver is a closure of the random source, the event's key and the time. It returns a
//! failure, or `None` to accept. An event that the consumer gives up is *held* for an operator.
//! `play` runs a `Plan` and returns its `History`. The default policy allows 32 requests at once.

mod workers;

use crate::sim::keyed::{Bug, History, Plan, Receiver, play};
use conformance::inbox::FakeInboxes;
use conformance::suite::{inbox::consumer, retries};
use conformance::time::ManualTime;
use domain_core::inbox::schedule::FailureKind::{Gone, Rejected, Throttled, Transient};
use domain_core::inbox::schedule::Policy;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// The seed of the tests that need only one run.
const SEED: u64 = 1;
/// The number of events in a plan of `chaos`.
const CHAOS_EVENTS: u32 = 60;
/// The requests per second that a `limited` receiver accepts.
const RECEIVER_LIMIT: u32 = 50;

/// Events that cycle through the keys, and arrive at a fixed interval.
struct Traffic {
    events: u32,
    keys: u32,
    interval: Duration,
}

/// How a receiver enforces its rate limit.
#[derive(Debug, Clone, Copy)]
enum Limiter {
    /// Counts the requests of each whole second.
    FixedWindow,
    TokenBucket {
        size: u32,
    },
}

/// Two minutes without faults, in which a request takes 200 ms.
fn plan(Traffic { events, keys, interval }: Traffic, receiver: Receiver) -> Plan {
    Plan {
        events: (0..events).map(|index| ((index % keys) as usize, interval * index)).collect(),
        receiver,
        workers: Vec::new(),
        latency: SECOND / 5,
        slow_key: None,
        stall: Duration::ZERO,
        responds: true,
        policy: Policy::default(),
        storage: 10_000,
        faults: 0,
        duration: SECOND * 120,
        bug: None,
    }
}

fn accepts_everything() -> Receiver {
    Box::new(|_, _, _| None)
}

/// Asserts that the run violates no invariant, and that the receiver accepts `accepted` events.
#[track_caller]
fn run_expecting_accepted(seed: u64, plan: Plan, accepted: usize) -> History {
    let history = play(seed, plan);
    assert_eq!(history.violations, [""; 0], "seed {seed}");
    assert_eq!(history.accepted.len(), accepted, "seed {seed}");
    history
}

/// Five restarts, and a receiver that fails half of all requests for 12 seconds. The seed selects
/// the number of keys, the concurrency and the limit on stored records.
fn chaos(seed: u64) -> Plan {
    let flapping: Receiver = Box::new(|env, _, now| {
        let kind = [Transient, Transient, Gone, Throttled(SECOND / 2)][env.draw(4) as usize];
        (now < SECOND * 12 && env.chance(2)).then_some(kind)
    });
    let keys = [1, 7, 30][seed as usize % 3];
    let mut plan = plan(Traffic { events: CHAOS_EVENTS, keys, interval: SECOND / 20 }, flapping);
    plan.policy.concurrency = [1, 2, 8, 32][seed as usize % 4];
    plan.storage = [1, 2, 5, 100, 100][seed as usize % 5];
    Plan { faults: 5, ..plan }
}

#[test]
fn fake_retry_store_conforms() {
    let storage_limit = 3;
    let inbox =
        FakeInboxes::new(Arc::new(ManualTime::default())).inbox(&consumer("a"), storage_limit);
    futures_executor::block_on(retries::keeps_backoff_and_order_per_key(&inbox));
}

#[test]
fn delivers_everything_in_key_order_through_crashes_and_flapping() {
    for seed in 0..600 {
        let history = run_expecting_accepted(seed, chaos(seed), CHAOS_EVENTS as usize);
        assert_eq!(history.holds, 0, "seed {seed}");
        let last_commit = history.committed.into_iter().max();
        assert_eq!(last_commit, Some(CHAOS_EVENTS as usize), "seed {seed}");
    }
}

#[test]
fn finds_planted_bugs() {
    for bug in [
        Bug::CommitsWhatWasFetched,
        Bug::IgnoresKeys,
        Bug::BackoffIsNotDurable,
        Bug::SuccessorsOvertakeBackoff,
    ] {
        let found =
            |seed| !play(seed, Plan { bug: Some(bug), ..chaos(seed) }).violations.is_empty();
        assert!((0..20).any(found), "{bug:?}");
    }
}

#[test]
fn uses_the_whole_concurrency_and_obeys_the_rate_limit() {
    let seconds_to_finish = |rate| {
        let mut plan = plan(
            Traffic { events: 320, keys: 320, interval: Duration::ZERO },
            accepts_everything(),
        );
        plan.policy.rate_limit = NonZeroU32::new(rate);
        run_expecting_accepted(SEED, plan, 320).accepted.into_values().max().unwrap().as_secs()
    };
    // 320 requests of 200 ms take 2 s with 32 in flight, and 32 s at 10 a second.
    // A rate of 0 is no limit.
    assert_eq!((seconds_to_finish(0), seconds_to_finish(10)), (2, 32));
}

#[test]
fn buffers_a_bounded_part_of_a_backlog_if_the_feed_cannot_read_ahead() {
    // One key allows one request at a time, so five events are delivered in a second.
    let backlog =
        plan(Traffic { events: 20_000, keys: 1, interval: Duration::ZERO }, accepts_everything());
    let history = run_expecting_accepted(SEED, Plan { duration: SECOND, ..backlog }, 5);
    // The buffer holds 1,024 records, and was refilled after each of the first four deliveries.
    assert_eq!(history.fetched, 1_024 + 4);
}

#[test]
fn recovers_from_an_outage_with_any_status_without_an_operator() {
    // With sparse traffic the first events are held before the outage is recognized, and reopened
    // then.
    for interval in [Duration::ZERO, SECOND * 5] {
        for kind in [Rejected, Transient, Gone] {
            let mut plan = plan(
                Traffic { events: 40, keys: 20, interval },
                Box::new(move |_, _, now| (now < SECOND * 600).then_some(kind)),
            );
            plan.policy.retry_schedule = vec![SECOND; 2];
            let history = run_expecting_accepted(SEED, Plan { duration: SECOND * 620, ..plan }, 40);
            assert!(history.pauses.iter().any(|reason| reason.contains("circuit breaker")));
            // The open breaker limits a ten-minute outage to fewer than four requests per event.
            assert!(history.requests.len() < 160, "{kind:?}: {}", history.requests.len());
        }
    }
}

#[test]
fn poison_messages_neither_delay_others_nor_keep_the_circuit_open() {
    // A backlog of poison messages on 200 keys is followed by 40 healthy events with new keys.
    let mut plan = plan(
        Traffic { events: 500, keys: 200, interval: Duration::ZERO },
        Box::new(|_, key, _| (key < 200).then_some(Rejected)),
    );
    plan.events.extend((1..=40).map(|index| (200 + index as usize, SECOND / 2 * index)));
    let events = plan.events.clone();
    let history = run_expecting_accepted(SEED, Plan { latency: SECOND / 50, ..plan }, 40);
    assert_eq!(history.holds, 200, "the first event of each poisoned key");
    assert_accepted_promptly(&history, &events);
}

/// Asserts that each accepted event took less than three seconds from its arrival.
fn assert_accepted_promptly(history: &History, events: &[(usize, Duration)]) {
    for (&index, &at) in &history.accepted {
        let (_key, arrival) = events[index];
        assert!(at - arrival < SECOND * 3, "event {index} at {at:?}");
    }
}

#[test]
fn a_success_from_before_an_outage_does_not_blame_the_other_events() {
    // Only the slow key 0 succeeds during the outage, and its answer arrives after the rejections.
    let receiver: Receiver =
        Box::new(|_, key, now| (key != 0 && now < SECOND * 60).then_some(Rejected));
    let plan = Plan {
        slow_key: Some(0),
        ..plan(Traffic { events: 20, keys: 20, interval: Duration::ZERO }, receiver)
    };
    assert_eq!(run_expecting_accepted(SEED, plan, 20).holds, 0);
}

/// If the receiver accepts an event that it had rejected, the consumer distrusts rejections for the
/// next minute. That covers these 80 seconds, in which five or nine of ten replicas are broken.
#[test]
fn holds_nothing_while_some_replicas_reject_everything() {
    for (seed, broken_of_ten) in (0..40).zip([5, 9].into_iter().cycle()) {
        let receiver: Receiver = Box::new(move |env, _, now| {
            (now < SECOND * 80 && env.draw(10) < broken_of_ten).then_some(Rejected)
        });
        let plan = Plan {
            duration: SECOND * 4_000,
            ..plan(Traffic { events: 300, keys: 100, interval: SECOND / 20 }, receiver)
        };
        assert_eq!(run_expecting_accepted(seed, plan, 300).holds, 0, "seed {seed}");
    }
}

#[test]
fn an_unanswered_event_stalls_its_partition_only_until_another_succeeds() {
    // Key 0, in partition 0, always times out. A second event has key 1, and succeeds.
    for (events, stalled) in [(1, true), (2, false)] {
        let receiver: Receiver = Box::new(|_, key, _| (key == 0).then_some(Transient));
        let mut plan = Plan {
            responds: false,
            ..plan(Traffic { events, keys: 2, interval: SECOND * 10 }, receiver)
        };
        plan.policy.retry_schedule = vec![SECOND * 3_600];
        let history = run_expecting_accepted(SEED, plan, events as usize - 1);
        assert_eq!(history.stalled.contains(&0), stalled);
    }
}

#[test]
fn sends_nothing_during_retry_after() {
    let throttle: Receiver = Box::new(|_, _, now| (now < SECOND).then_some(Throttled(SECOND * 20)));
    let history = run_expecting_accepted(
        SEED,
        plan(Traffic { events: 100, keys: 100, interval: Duration::ZERO }, throttle),
        100,
    );
    // The first responses arrive after 200 ms, and ask for a pause of 20 seconds.
    assert!(!history.requests.iter().any(|(_, at)| (SECOND / 5..SECOND * 20).contains(at)));
}

/// A receiver that throttles the requests beyond `RECEIVER_LIMIT`.
fn limited(limiter: Limiter, retry_after: Duration) -> Receiver {
    let throttle_unless = move |is_accepted: bool| (!is_accepted).then_some(Throttled(retry_after));
    match limiter {
        Limiter::TokenBucket { size } => {
            let refill_time = SECOND / RECEIVER_LIMIT;
            let full_at = Mutex::new(Duration::ZERO);
            Box::new(move |_, _, now| {
                let mut full_at = full_at.lock().expect("no task panicked");
                let next_full_at = now.max(*full_at) + refill_time;
                let has_token = next_full_at - now <= refill_time * size;
                if has_token {
                    *full_at = next_full_at;
                }
                throttle_unless(has_token)
            })
        }
        Limiter::FixedWindow => {
            let window = Mutex::new((Duration::ZERO, 0_u32));
            Box::new(move |_, _, now| {
                let (ends_at, requests) = &mut *window.lock().expect("no task panicked");
                if now >= *ends_at {
                    (*ends_at, *requests) = (Duration::from_secs(now.as_secs() + 1), 0);
                }
                *requests += 1;
                throttle_unless(*requests <= RECEIVER_LIMIT)
            })
        }
    }
}

/// Sends more events than the receiver can accept in a minute, and checks the throughput.
fn assert_adapts(limiter: Limiter, retry_after: Duration, latency: Duration) {
    let receiver = limited(limiter, retry_after);
    let plan = Plan {
        latency,
        duration: SECOND * 60,
        ..plan(Traffic { events: 3_300, keys: 1_500, interval: Duration::ZERO }, receiver)
    };
    let history = play(SEED, plan);
    let (accepted, sent) = (history.accepted.len(), history.requests.len());
    let case =
        format!("{limiter:?}, Retry-After {retry_after:?}, {latency:?}: {accepted} of {sent}");
    assert_eq!((history.violations.len(), history.holds), (0, 0), "{case}");

    // At least 60% of the receiver's limit for a minute, with at most one request in eight
    // throttled.
    let limit_per_minute = 60 * RECEIVER_LIMIT as usize;
    assert!(accepted >= limit_per_minute * 6 / 10, "{case}");
    assert!(sent - accepted <= sent / 8, "{case}");
}

#[test]
fn reaches_most_of_a_receivers_limit_without_configuration() {
    assert_adapts(Limiter::FixedWindow, Duration::ZERO, Duration::from_millis(5));
    // The hardest case: no burst is allowed, and each excess request costs a second.
    assert_adapts(Limiter::TokenBucket { size: 1 }, SECOND, Duration::from_millis(100));
}

#[test]
fn delivers_the_first_800_events_at_30_of_50_per_second_despite_stalls() {
    for limiter in [Limiter::FixedWindow, Limiter::TokenBucket { size: 5 }] {
        for retry_after in [Duration::ZERO, SECOND] {
            let traffic = Traffic { events: 800, keys: 200, interval: Duration::ZERO };
            let plan = Plan {
                latency: SECOND / 200,
                stall: SECOND / 4,
                duration: SECOND * 800 / 30,
                ..plan(traffic, limited(limiter, retry_after))
            };
            run_expecting_accepted(SEED, plan, 800);
        }
    }
}

#[test]
fn throttled_keys_do_not_delay_the_others() {
    for keys in [200, 800] {
        // Five keys in a hundred are always throttled, which leaves 760 of the 800 events. Four of
        // them are in a row, and look like an overload at first.
        let is_throttled = move |key: usize| key % 100 >= 96 || key % 100 == 50;
        let receiver: Receiver =
            Box::new(move |_, key, _| is_throttled(key).then_some(Throttled(Duration::ZERO)));
        let plan = Plan {
            latency: SECOND / 200,
            duration: SECOND * 30,
            ..plan(Traffic { events: 800, keys, interval: SECOND / 40 }, receiver)
        };

        let events = plan.events.clone();
        assert_accepted_promptly(&run_expecting_accepted(SEED, plan, 760), &events);
    }
}

#[test]
fn returns_to_full_speed_when_the_receiver_stops_throttling() {
    let throttling = limited(Limiter::FixedWindow, Duration::ZERO);
    let receiver: Receiver =
        Box::new(move |env, key, now| throttling(env, key, now).filter(|_| now < SECOND * 5));
    let history = run_expecting_accepted(
        SEED,
        plan(Traffic { events: 3_000, keys: 1_500, interval: Duration::ZERO }, receiver),
        3_000,
    );
    let last = *history.accepted.values().max().unwrap();
    let recent = history.accepted.values().filter(|at| **at + SECOND * 2 > last);
    // 32 requests in flight allow 160 a second, or at most 320 in the last two seconds.
    assert!(recent.count() > 280, "{last:?}");
}

#[test]
fn occasional_throttling_neither_slows_delivery_nor_uses_the_retry_schedule() {
    // One in 20 of the first 600 requests is throttled. A scheduled retry would take an hour.
    let requests = AtomicU32::new(0);
    let receiver: Receiver = Box::new(move |_, _, _| {
        let number = requests.fetch_add(1, Ordering::Relaxed);
        (number < 600 && number.is_multiple_of(20)).then_some(Throttled(Duration::ZERO))
    });
    let mut plan = plan(Traffic { events: 1_200, keys: 1_200, interval: Duration::ZERO }, receiver);
    plan.policy.retry_schedule = vec![SECOND * 3_600];
    plan.latency = SECOND / 50;
    let history = run_expecting_accepted(SEED, plan, 1_200);
    assert!(history.accepted.values().all(|at| *at < SECOND * 3));
}

#[test]
fn holds_an_event_only_after_its_schedule_which_survives_restarts() {
    let mut plan = plan(
        Traffic { events: 1, keys: 1, interval: Duration::ZERO },
        Box::new(|_, _, _| Some(Transient)),
    );
    plan.policy.retry_schedule = vec![SECOND * 100, SECOND * 200];
    let (seed, accepted) = (3, 0);
    let history = run_expecting_accepted(
        seed,
        Plan { faults: 4, duration: SECOND * 1_000, ..plan },
        accepted,
    );

    // The four restarts take up to 16 seconds, and jitter lengthens each delay by up to a fifth.
    let times: Vec<_> = history.requests.iter().map(|(_, at)| at.as_secs()).collect();
    assert!(matches!(times[..], [.., 0..=16, 100..=140, 300..=380]), "{times:?}");
    assert_eq!(history.holds, 1);
}

mod soak {
    use super::*;

    #[test]
    fn adapts_to_every_kind_of_rate_limiter() {
        let buckets = [1, 5, 50].map(|size| Limiter::TokenBucket { size });
        for limiter in [Limiter::FixedWindow].into_iter().chain(buckets) {
            for retry_after in [Duration::ZERO, SECOND] {
                for latency in [5, 100].map(Duration::from_millis) {
                    assert_adapts(limiter, retry_after, latency);
                }
            }
        }
    }

    #[test]
    fn a_run_of_poison_messages_longer_than_the_buffer_does_not_hide_a_healthy_event() {
        let receiver: Receiver = Box::new(|_, key, _| (key < 6_000).then_some(Rejected));
        let plan = Plan {
            latency: SECOND / 50,
            duration: SECOND * 10,
            ..plan(Traffic { events: 6_001, keys: 6_001, interval: Duration::ZERO }, receiver)
        };
        run_expecting_accepted(SEED, plan, 1);
    }
}
