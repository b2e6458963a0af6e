//! Delivery by key sends different keys concurrently and each key in order, and commits no offset
//! past an unfinished record. A circuit breaker tells a receiver's outage from poison messages, and
//! the rate adapts to throttling. These are rules R7 to R9 of `docs/internals/protocol.md`, tested
//! in virtual time; a receiver is a closure of the key and the time that returns a failure, or
//! `None` to accept.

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

/// Events that cycle through the keys at a fixed interval.
fn plan(events: u32, keys: u32, interval: Duration, receiver: Receiver) -> Plan {
    Plan {
        events: (0..events).map(|index| ((index % keys) as usize, interval * index)).collect(),
        receiver,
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

#[track_caller]
fn run_expecting_accepted(seed: u64, plan: Plan, accepted: usize) -> History {
    let history = play(seed, plan);
    assert_eq!(history.violations, [""; 0], "seed {seed}");
    assert_eq!(history.accepted.len(), accepted, "seed {seed}");
    history
}

fn chaos(seed: u64) -> Plan {
    let flapping: Receiver = Box::new(|env, _, now| {
        let kind = [Transient, Transient, Gone, Throttled(SECOND / 2)][env.draw(4) as usize];
        (now < SECOND * 12 && env.chance(2)).then_some(kind)
    });
    let mut plan = plan(60, [1, 7, 30][seed as usize % 3], SECOND / 20, flapping);
    plan.policy.concurrency = [1, 2, 8, 32][seed as usize % 4];
    plan.storage = [1, 2, 5, 100, 100][seed as usize % 5];
    Plan { faults: 5, ..plan }
}

#[test]
fn fake_retry_store_conforms() {
    let inbox = FakeInboxes::new(Arc::new(ManualTime::default())).inbox(&consumer("a"), 3);
    futures_executor::block_on(retries::keeps_backoff_and_order_per_key(&inbox));
}

#[test]
fn delivers_everything_in_key_order_through_crashes_and_flapping() {
    for seed in 0..600 {
        let history = run_expecting_accepted(seed, chaos(seed), 60);
        assert_eq!(
            (history.holds, history.committed.into_iter().max()),
            (0, Some(60)),
            "seed {seed}"
        );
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
    let last = |rate| {
        let mut plan = plan(320, 320, Duration::ZERO, Box::new(|_, _, _| None));
        plan.policy.rate_limit = NonZeroU32::new(rate);
        run_expecting_accepted(1, plan, 320).accepted.into_values().max().unwrap().as_secs()
    };
    // 320 requests of 200 ms take 2 s with 32 in flight, and 32 s at 10 a second.
    // A rate of 0 is no limit.
    assert_eq!((last(0), last(10)), (2, 32));
}

#[test]
fn buffers_a_bounded_part_of_a_backlog_if_the_feed_cannot_read_ahead() {
    let backlog = plan(20_000, 1, Duration::ZERO, Box::new(|_, _, _| None));
    let history = run_expecting_accepted(1, Plan { duration: SECOND, ..backlog }, 5);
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
                40,
                20,
                interval,
                Box::new(move |_, _, now| (now < SECOND * 600).then_some(kind)),
            );
            plan.policy.retry_schedule = vec![SECOND; 2];
            let history = run_expecting_accepted(1, Plan { duration: SECOND * 620, ..plan }, 40);
            assert!(history.pauses.iter().any(|reason| reason.contains("circuit breaker")));
            assert!(history.requests.len() < 160, "{kind:?}: {}", history.requests.len());
        }
    }
}

#[test]
fn poison_messages_neither_delay_others_nor_keep_the_circuit_open() {
    let mut plan =
        plan(500, 200, Duration::ZERO, Box::new(|_, key, _| (key < 200).then_some(Rejected)));
    plan.events.extend((1..=40).map(|index| (200 + index as usize, SECOND / 2 * index)));
    let events = plan.events.clone();
    let history = run_expecting_accepted(1, Plan { latency: SECOND / 50, ..plan }, 40);
    assert_eq!(history.holds, 200);
    for (index, at) in history.accepted {
        assert!(at - events[index].1 < SECOND * 3, "event {index} at {at:?}");
    }
}

#[test]
fn a_success_from_before_an_outage_does_not_blame_the_other_events() {
    let receiver: Receiver =
        Box::new(|_, key, now| (key != 0 && now < SECOND * 60).then_some(Rejected));
    let plan = Plan { slow_key: Some(0), ..plan(20, 20, Duration::ZERO, receiver) };
    assert_eq!(run_expecting_accepted(1, plan, 20).holds, 0);
}

/// Rejections are distrusted for a minute after the last reversal, which covers an outage of this
/// length.
#[test]
fn holds_nothing_while_some_replicas_reject_everything() {
    for (seed, broken_of_ten) in (0..40).zip([5, 9].into_iter().cycle()) {
        let receiver: Receiver = Box::new(move |env, _, now| {
            (now < SECOND * 80 && env.draw(10) < broken_of_ten).then_some(Rejected)
        });
        let plan = Plan { duration: SECOND * 4_000, ..plan(300, 100, SECOND / 20, receiver) };
        assert_eq!(run_expecting_accepted(seed, plan, 300).holds, 0, "seed {seed}");
    }
}

#[test]
fn an_unanswered_event_stalls_its_partition_only_until_another_succeeds() {
    for (events, stalled) in [(1, true), (2, false)] {
        let receiver: Receiver = Box::new(|_, key, _| (key == 0).then_some(Transient));
        let mut plan = Plan { responds: false, ..plan(events, 2, SECOND * 10, receiver) };
        plan.policy.retry_schedule = vec![SECOND * 3_600];
        let history = run_expecting_accepted(1, plan, events as usize - 1);
        assert_eq!(history.stalled.contains(&0), stalled);
    }
}

#[test]
fn sends_nothing_during_retry_after() {
    let throttle: Receiver = Box::new(|_, _, now| (now < SECOND).then_some(Throttled(SECOND * 20)));
    let history = run_expecting_accepted(1, plan(100, 100, Duration::ZERO, throttle), 100);
    assert!(!history.requests.iter().any(|(_, at)| (SECOND / 5..SECOND * 20).contains(at)));
}

/// Accepts 50 requests a second: from a token bucket of this size, or in fixed windows of a second.
fn limited(bucket: Option<u32>, retry_after: Duration) -> Receiver {
    // The bucket is full at this time, or this many requests were accepted in the window that ends
    // then.
    let state = Mutex::new((Duration::ZERO, 0));

    Box::new(move |_, _, now| {
        let (until, count) = &mut *state.lock().expect("no task panicked");
        let is_accepted = match bucket {
            Some(size) => {
                let next = now.max(*until) + SECOND / 50;
                let has_token = next - now <= SECOND / 50 * size;
                *until = if has_token { next } else { *until };
                has_token
            }
            None => {
                if now >= *until {
                    (*until, *count) = (Duration::from_secs(now.as_secs() + 1), 0);
                }
                *count += 1;
                *count <= 50
            }
        };
        (!is_accepted).then_some(Throttled(retry_after))
    })
}

/// `retry_after` is in seconds, and `latency` in milliseconds.
fn assert_adapts(bucket: Option<u32>, retry_after: u32, latency: u64) {
    let receiver = limited(bucket, SECOND * retry_after);
    let plan = Plan {
        latency: Duration::from_millis(latency),
        duration: SECOND * 60,
        ..plan(3_300, 1_500, Duration::ZERO, receiver)
    };
    let history = play(1, plan);
    let (accepted, sent) = (history.accepted.len(), history.requests.len());
    let case =
        format!("bucket {bucket:?}, Retry-After {retry_after}, {latency} ms: {accepted} of {sent}");
    assert_eq!((history.violations.len(), history.holds), (0, 0), "{case}");

    // At least 60% of the receiver's limit for a minute, with at most one request in eight
    // throttled.
    assert!(accepted >= 60 * 50 * 6 / 10, "{case}");
    assert!(sent - accepted <= sent / 8, "{case}");
}

#[test]
fn reaches_most_of_a_receivers_limit_without_configuration() {
    assert_adapts(None, 0, 5);
    // The hardest case: no burst is allowed, and each excess request costs a second.
    assert_adapts(Some(1), 1, 100);
}

#[test]
fn delivers_the_first_800_events_at_30_of_50_per_second_despite_stalls() {
    for (bucket, retry_after) in [(None, 0), (None, 1), (Some(5), 0), (Some(5), 1)] {
        let plan = Plan {
            latency: SECOND / 200,
            stall: SECOND / 4,
            duration: SECOND * 800 / 30,
            ..plan(800, 200, Duration::ZERO, limited(bucket, SECOND * retry_after))
        };
        run_expecting_accepted(1, plan, 800);
    }
}

#[test]
fn throttled_keys_do_not_delay_the_others() {
    for keys in [200, 800] {
        // Four in a row look like an overload at first.
        let is_throttled = move |key: usize| key % 100 >= 96 || key % 100 == 50;
        let receiver: Receiver =
            Box::new(move |_, key, _| is_throttled(key).then_some(Throttled(Duration::ZERO)));
        let plan = Plan {
            latency: SECOND / 200,
            duration: SECOND * 30,
            ..plan(800, keys, SECOND / 40, receiver)
        };

        let events = plan.events.clone();
        for (index, at) in run_expecting_accepted(1, plan, 760).accepted {
            assert!(at - events[index].1 < SECOND * 3, "event {index} at {at:?}");
        }
    }
}

#[test]
fn returns_to_full_speed_when_the_receiver_stops_throttling() {
    let limited = limited(None, Duration::ZERO);
    let receiver: Receiver =
        Box::new(move |env, key, now| limited(env, key, now).filter(|_| now < SECOND * 5));
    let history = run_expecting_accepted(1, plan(3_000, 1_500, Duration::ZERO, receiver), 3_000);
    let last = *history.accepted.values().max().unwrap();
    let recent = history.accepted.values().filter(|at| **at + SECOND * 2 > last);
    // 32 requests in flight allow 160 a second.
    assert!(recent.count() > 280, "{last:?}");
}

#[test]
fn occasional_throttling_neither_slows_delivery_nor_uses_the_retry_schedule() {
    let requests = AtomicU32::new(0);
    let receiver: Receiver = Box::new(move |_, _, _| {
        let number = requests.fetch_add(1, Ordering::Relaxed);
        (number < 600 && number.is_multiple_of(20)).then_some(Throttled(Duration::ZERO))
    });
    let mut plan = plan(1_200, 1_200, Duration::ZERO, receiver);
    plan.policy.retry_schedule = vec![SECOND * 3_600];
    plan.latency = SECOND / 50;
    let history = run_expecting_accepted(1, plan, 1_200);
    assert!(history.accepted.values().all(|at| *at < SECOND * 3));
}

#[test]
fn holds_an_event_only_after_its_schedule_which_survives_restarts() {
    let mut plan = plan(1, 1, Duration::ZERO, Box::new(|_, _, _| Some(Transient)));
    plan.policy.retry_schedule = vec![SECOND * 100, SECOND * 200];
    let history =
        run_expecting_accepted(3, Plan { faults: 4, duration: SECOND * 1_000, ..plan }, 0);
    let times: Vec<_> = history.requests.iter().map(|(_, at)| at.as_secs()).collect();
    assert!(matches!(times[..], [.., 0..=16, 100..=140, 300..=380]), "{times:?}");
    assert_eq!(history.holds, 1);
}

mod soak {
    use super::*;

    #[test]
    fn adapts_to_every_kind_of_rate_limiter() {
        for bucket in [None, Some(1), Some(5), Some(50)] {
            for (retry_after, latency) in [(0, 5), (0, 100), (1, 5), (1, 100)] {
                assert_adapts(bucket, retry_after, latency);
            }
        }
    }

    #[test]
    fn a_run_of_poison_messages_longer_than_the_buffer_does_not_hide_a_healthy_event() {
        let receiver: Receiver = Box::new(|_, key, _| (key < 6_000).then_some(Rejected));
        let plan = Plan {
            latency: SECOND / 50,
            duration: SECOND * 10,
            ..plan(6_001, 6_001, Duration::ZERO, receiver)
        };
        run_expecting_accepted(1, plan, 1);
    }
}
