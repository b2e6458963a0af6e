//! The input of one run of the subscription simulation: its events, the consumer's settings and the
//! incidents. [`Plan::random`] draws them from a seed; a value that is repeated in a list of
//! choices is more likely, and `env.chance(n)` is true once in `n` calls.
//!
//! The receiver is a webhook endpoint. While it fails, the consumer's circuit breaker sends only
//! a few trial requests, called *probes*. To *page* is to report a stall.

use super::{HOUR, MINUTE, SECOND, SimEnv};
use std::time::Duration;

/// How the receiver fails a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    Status(u16),
    /// The connection closes without a response.
    Drop,
    /// The request times out.
    Hang,
}

/// An event. Its index in the plan is its offset.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Event {
    pub(crate) key: usize,
    pub(crate) at: Duration,
    /// How the receiver fails this event, until it is fixed.
    pub(crate) poison: Option<Failure>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Incident {
    /// The receiver begins to fail every request, or recovers.
    Outage(Option<Failure>),
    DatabaseOutage,
    Crash,
    Rebalance,
    /// An operator pauses the subscription, and later resumes it.
    Pause,
    /// An operator stops the retries of up to this many records.
    Hold(usize),
    /// An operator abandons up to this many failed records.
    Skip(usize),
    /// An operator lets up to this many held records be tried again.
    Release(usize),
    /// An operator ends every backoff.
    RetryNow,
}

/// A defect that the simulated ports make the consumer exhibit, and that the checks must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A probe that gets a 422 is not dead-lettered.
    NeverGivesUpAProbe,
    /// A probe that gets a 400 is dead-lettered too.
    GivesUpAnyRejectedProbe,
    /// The consumer never fetches past a full buffer to find other keys.
    NeverReadsAhead,
    /// The health report omits the keys that wait for an operator.
    HeldKeysAreNotFailing,
    /// The store always reports records that await a retry, so a page does not end.
    PagesWithoutWork,
    /// No further probe starts while one hangs.
    WaitsForAHungProbe,
    /// A partition's new owner processes dead-lettered and skipped records again.
    ForgetsDeadLetters,
    /// A partition's new owner processes stored records again, without their backoff.
    RefetchesStoredRecords,
}

#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// In order of arrival.
    pub(crate) events: Vec<Event>,
    /// In order of time.
    pub(crate) incidents: Vec<(Duration, Incident)>,
    /// When the receiver is fixed, and an operator follows the runbook.
    pub(crate) end: Duration,
    pub(crate) partitions: usize,
    pub(crate) processes: usize,
    /// The requests that each process may have in flight.
    pub(crate) concurrency: usize,
    /// How long the consumer waits for a response.
    pub(crate) timeout: Duration,
    /// How long the receiver takes to respond.
    pub(crate) latency: Duration,
    pub(crate) has_dead_letters: bool,
    /// Whether the retry schedule is cut to three retries.
    pub(crate) has_short_schedule: bool,
    pub(crate) record_bytes: usize,
    /// The fetched records that fit into a process's memory.
    pub(crate) memory: usize,
    /// The records that a partition may store in the database, for a retry or behind a failed one.
    pub(crate) storage: usize,
    /// How long a store call may hold the lock that all calls share, during a database outage.
    pub(crate) longest_store_delay: Duration,
    pub(crate) bug: Option<Bug>,
}

fn pick<T: Copy>(env: &SimEnv, choices: &[T]) -> T {
    choices[env.draw(choices.len() as u64) as usize]
}

fn random_failure(env: &SimEnv) -> Failure {
    let status = Failure::Status(pick(env, &[400, 401, 410, 422, 422, 429, 500, 503]));
    pick(env, &[status, status, status, Failure::Drop, Failure::Hang])
}

impl Plan {
    /// One process with the default settings and a dead-letter topic, and no incident.
    pub(crate) fn of(events: Vec<Event>, end: Duration) -> Self {
        Self {
            seed: 0,
            events,
            incidents: Vec::new(),
            end,
            partitions: 1,
            processes: 1,
            concurrency: 32,
            timeout: SECOND * 15,
            latency: SECOND / 50,
            has_dead_letters: true,
            has_short_schedule: false,
            record_bytes: 100,
            memory: 100_000,
            storage: 10_000,
            longest_store_delay: Duration::ZERO,
            bug: None,
        }
    }

    pub(crate) fn random(seed: u64) -> Self {
        // The inverted seed keeps these draws independent of those of the run itself.
        let traced = false;
        let env = &*SimEnv::new(!seed, traced);
        let (events, incidents) = (traffic(env), incidents(env));
        let times = events.iter().map(|event| event.at).chain(incidents.iter().map(|(at, _)| *at));

        Self {
            seed,
            end: times.max().unwrap_or_default() + MINUTE * pick(env, &[2, 18, 40]),
            events,
            incidents,
            partitions: pick(env, &[1, 1, 2, 3]),
            processes: pick(env, &[1, 1, 2]),
            concurrency: pick(env, &[1, 2, 8, 32, 32]),
            timeout: SECOND * pick(env, &[15, 15, 300, 900]),
            latency: Duration::from_millis(pick(env, &[5, 200, 200, 2_000])),
            has_dead_letters: env.chance(2),
            has_short_schedule: env.chance(4),
            record_bytes: pick(env, &[100, 100, 20_000]),
            memory: pick(env, &[6, 120, 100_000, 100_000]),
            storage: pick(env, &[20, 10_000, 10_000, 10_000, 10_000, 10_000]),
            longest_store_delay: Duration::ZERO,
            bug: None,
        }
    }

    pub(super) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn partition_of(&self, event: usize) -> usize {
        self.events[event].key % self.partitions
    }
}

/// Which events the receiver fails until it is fixed.
#[derive(Clone, Copy)]
enum PoisonPattern {
    FirstRounds,
    EveryThirdKey,
    Scattered,
    Healthy,
}

/// Rounds of one event for each key, sometimes after the backlog of one busy key.
fn traffic(env: &SimEnv) -> Vec<Event> {
    // The sizes lie on both sides of the consumer's thresholds: a partition buffers 1,024 records,
    // five failing keys open the breaker, and ten stuck keys page.
    let backlog = if env.chance(8) { pick(env, &[100, 500, 1_000, 1_200]) } else { 0 };
    let busy = Event { key: 0, at: Duration::ZERO, poison: None };
    let mut events = vec![busy; backlog];

    // Rarely, there are more keys than the buffer has room for.
    let (keys, rounds) = if env.chance(100) {
        (1_100, 1)
    } else {
        (pick(env, &[1, 4, 5, 5, 6, 27, 30, 45]), pick(env, &[1, 2, 4, 6]))
    };

    let round_interval = SECOND * pick(env, &[0, 0, 20, 240]);
    let usual_failure = pick(env, &[Failure::Status(422), random_failure(env)]);
    let pattern = match env.draw(7) {
        0 | 1 => PoisonPattern::FirstRounds,
        2 | 3 => PoisonPattern::EveryThirdKey,
        4 => PoisonPattern::Scattered,
        _ => PoisonPattern::Healthy,
    };
    let poisoned_rounds = pick(env, &[1, 1, 3]);
    for round in 0..rounds {
        events.extend((0..keys).map(|key| Event {
            key,
            at: round_interval * round,
            poison: match pattern {
                PoisonPattern::FirstRounds => (round < poisoned_rounds).then_some(usual_failure),
                PoisonPattern::EveryThirdKey => key.is_multiple_of(3).then_some(usual_failure),
                PoisonPattern::Scattered => env.chance(6).then(|| random_failure(env)),
                PoisonPattern::Healthy => None,
            },
        }));
    }
    events
}

/// A series of receiver outages, with faults and operator actions at random times during and after.
fn incidents(env: &SimEnv) -> Vec<(Duration, Incident)> {
    let (mut incidents, mut at) = (Vec::new(), SECOND * pick(env, &[0, 0, 10]));
    // Each phase sets how the receiver fails, or rarely lets it recover, and lasts a random time.
    let phases = pick(env, &[0, 0, 0, 1, 2, 4]);
    for _ in 0..phases {
        let outage = (!env.chance(6)).then(|| random_failure(env));
        incidents.push((at, Incident::Outage(outage)));
        at +=
            if env.chance(150) { HOUR * 12 } else { SECOND * pick(env, &[5, 40, 40, 150, 1_000]) };
    }

    incidents.push((at, Incident::Outage(None)));

    // The other incidents occur up to five seconds or five minutes after the final recovery.
    let span_millis = at.as_millis() as u64 + pick(env, &[5_000, 300_000]);
    let records = pick(env, &[1, 3, usize::MAX]);
    let faults = [Incident::DatabaseOutage, Incident::Crash, Incident::Rebalance];
    let actions = [
        Incident::Pause,
        Incident::Hold(records),
        Incident::Skip(records),
        Incident::Release(records),
        Incident::RetryNow,
    ];

    for kinds in [&faults[..], &actions] {
        for _ in 0..pick(env, &[0, 0, 2, 8]) {
            incidents.push((Duration::from_millis(env.draw(span_millis)), pick(env, kinds)));
        }
    }

    incidents.sort_by_key(|(at, _)| *at);
    incidents
}
