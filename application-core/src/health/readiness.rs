//! Debounced readiness for each role of a process.
//!
//! Invariant: readiness changes only after the new condition has lasted five seconds, except that a
//! starting process becomes ready immediately.

use domain_core::instant::MonotonicInstant;
use serde::{Serialize, Serializer};
use std::time::Duration;

/// How long a change must last before readiness follows it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Debounce(pub(super) Duration);

impl Default for Debounce {
    fn default() -> Self {
        Self(Duration::from_secs(5))
    }
}

/// A function of the process that has its own readiness.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The brokers accept records.
    Producer,
    /// Committed events are published and their delivery is recorded.
    Relay,
    /// Appends are allowed and the backlog is within its limits.
    Append,
    /// Subscriptions receive their events.
    Consumer,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 4] = [Self::Producer, Self::Relay, Self::Append, Self::Consumer];

    /// The roles that decide overall readiness.
    pub const OWN_WORK: [Self; 2] = [Self::Relay, Self::Consumer];

    /// The name in status endpoints and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Producer => "producer",
            Self::Relay => "relay",
            Self::Append => "append",
            Self::Consumer => "consumer",
        }
    }
}

impl Serialize for Role {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Whether one role is ready.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Readiness {
    /// `None` until the role is first healthy.
    ready: Option<bool>,
    /// Since when the observed condition has differed from `ready`.
    differs_since: Option<MonotonicInstant>,
}

impl Readiness {
    /// Records the current condition and returns the readiness.
    pub(super) fn update(
        &mut self,
        healthy: bool,
        now: MonotonicInstant,
        debounce: Debounce,
    ) -> bool {
        match self.ready {
            None => self.ready = healthy.then_some(true),
            Some(ready) if ready == healthy => self.differs_since = None,
            Some(_) => {
                let since = *self.differs_since.get_or_insert(now);
                if since.until(now) >= debounce.0 {
                    *self = Self { ready: Some(healthy), differs_since: None };
                }
            }
        }
        self.ready == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The condition and the readiness at each second: `#` is healthy or ready, `.` is not.
    #[test]
    fn follows_only_lasting_changes() {
        let table = [
            ("it starts, and is ready at once", "...###", "...###"),
            ("one late probe is no outage", "##.####", "#######"),
            ("nor are several with a good one between", "#....#....#", "###########"),
            ("an outage is one after five seconds", "#.......", "######.."),
            ("its end has to last too", "#......#.#.######.", "######..........##"),
        ];

        for (case, conditions, expected) in table {
            let mut readiness = Readiness::default();
            let reported = (0..).zip(conditions.chars()).map(|(second, sign)| {
                let now = MonotonicInstant::since_origin(Duration::from_secs(second));
                if readiness.update(sign == '#', now, Debounce::default()) { '#' } else { '.' }
            });
            assert_eq!(reported.collect::<String>(), expected, "{case}");
        }
    }
}
