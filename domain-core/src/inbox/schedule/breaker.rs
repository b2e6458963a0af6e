//! A subscription's circuit breaker. It opens when several keys fail in a row, which points to the
//! receiver rather than the events. While it is open, trial requests (probes) are sent, and new
//! events and retries back off separately: `Class` says which of the two a request is. The
//! *receiver* is the handler or webhook. Times are durations since any fixed origin.
//!
//! Invariant: an open circuit always has a next probe, and any success closes it.

use super::impasse::Impasse;
use super::task::{Class, KeyId};
use std::collections::BTreeSet;
use std::time::Duration;

/// This many keys failing without a success in between open the circuit.
const FAILING_KEYS: usize = 5;
/// For this long after a success, a failed retry is blamed on its event and does not help to open
/// the circuit.
const HEALTHY_FOR: Duration = Duration::from_secs(60);
/// The circuit stays closed at least this long, so that a run of poison messages is worked off at
/// full speed. It is shorter than the quick retries of a rejected event.
const SHORTEST_CLOSED: Duration = Duration::from_secs(1);
/// The backoff after a probe counts from at most this long after its start. Otherwise a series of
/// timeouts would keep postponing the next probe.
const QUICK_PROBE: Duration = Duration::from_secs(1);

/// Keeps the backoff's shift from overflowing. Both classes reach their longest backoff before it.
const MAX_DOUBLINGS: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Breaker {
    state: State,
    /// The last success of an attempt that started after `last_opened`.
    /// An earlier one may predate the outage.
    last_success: Option<Duration>,
    last_opened: Duration,
    streak: Option<Streak>,
    /// How often the circuit has closed after an outage.
    recoveries: u64,
}

/// The failures since the last success that are blamed on the receiver.
#[derive(Debug)]
struct Streak {
    began: Duration,
    /// At most `FAILING_KEYS` of the keys that failed.
    keys: BTreeSet<KeyId>,
}

#[derive(Debug)]
enum State {
    Closed {
        at_least_until: Duration,
    },
    Open {
        since: Duration,
        /// Indexed by [`Class`].
        probes: [Probes; 2],
        /// Decides when to dead-letter a rejected event, if no untried one is left to probe with.
        impasse: Impasse,
    },
}

/// The probes of one [`Class`].
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Probes {
    /// How many have failed since the circuit opened.
    pub(super) failed: u32,
    /// The earliest start of the next one.
    pub(super) next: Duration,
}

impl Default for State {
    fn default() -> Self {
        Self::Closed { at_least_until: Duration::ZERO }
    }
}

impl Breaker {
    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open { .. })
    }

    /// Whether the circuit is open, and its first probes have not closed it again.
    pub(super) fn shows_outage(&self, now: Duration) -> bool {
        matches!(self.state, State::Open { since, .. } if since + QUICK_PROBE <= now)
    }

    pub(super) fn recoveries(&self) -> u64 {
        self.recoveries
    }

    /// `None` while the circuit is closed.
    pub(super) fn impasse(&mut self) -> Option<&mut Impasse> {
        match &mut self.state {
            State::Open { impasse, .. } => Some(impasse),
            State::Closed { .. } => None,
        }
    }

    /// `None` while the circuit is closed.
    pub(super) fn probes(&self, class: Class) -> Option<Probes> {
        match self.state {
            State::Open { probes, .. } => Some(probes[class as usize]),
            State::Closed { .. } => None,
        }
    }

    /// Records the success of an attempt that began at `started`, and closes an open circuit.
    pub(super) fn succeeded(&mut self, started: Duration, now: Duration) {
        self.streak = None;
        if started >= self.last_opened {
            self.last_success = Some(now);
        }
        if self.is_open() {
            self.recoveries += 1;
            self.state = State::Closed { at_least_until: now + SHORTEST_CLOSED };
        }
    }

    /// Records a failure. If it opens the circuit, returns how long the receiver has been failing.
    /// `gone` says that the receiver reported itself gone, so that no other key needs to fail.
    pub(super) fn failed(
        &mut self,
        key: &KeyId,
        class: Class,
        gone: bool,
        now: Duration,
    ) -> Option<Duration> {
        // While there are untried events to probe with, no event needs to be dead-lettered.
        if let (Class::Untried, Some(impasse)) = (class, self.impasse()) {
            impasse.postpone(now);
        }

        let State::Closed { at_least_until } = self.state else {
            return None;
        };

        // A retry that fails soon after a success is probably a poison message.
        let blames_receiver =
            class == Class::Untried || self.last_success.is_none_or(|at| at + HEALTHY_FOR < now);
        if blames_receiver {
            let Streak { keys, .. } =
                self.streak.get_or_insert(Streak { began: now, keys: BTreeSet::new() });
            if keys.len() < FAILING_KEYS {
                keys.insert(key.clone());
            }
        }

        let Streak { began, keys } = self.streak.as_ref()?;
        let should_open = keys.len() == FAILING_KEYS || (gone && blames_receiver);
        if now < at_least_until || !should_open {
            return None;
        }

        self.state =
            State::Open { since: now, probes: Default::default(), impasse: Impasse::new(now) };
        self.last_success = None;
        self.last_opened = now;
        Some(now.saturating_sub(*began))
    }

    /// Backs off. Untried events are probed more often: they are what ends a circuit opened by
    /// poison messages.
    pub(super) fn probe_failed(&mut self, class: Class, started: Duration, now: Duration) {
        if let State::Open { probes, .. } = &mut self.state {
            let (first_millis, longest_millis) = match class {
                Class::Untried => (100_u64, 1_000),
                Class::Retry => (1_000, 10_000),
            };
            let probes = &mut probes[class as usize];
            let backoff = Duration::from_millis(
                (first_millis << probes.failed.min(MAX_DOUBLINGS)).min(longest_millis),
            );
            let backoff_start = now.min(started + QUICK_PROBE);
            probes.next = probes.next.max(backoff_start + backoff);
            probes.failed = probes.failed.wrapping_add(1);
        }
    }
}
