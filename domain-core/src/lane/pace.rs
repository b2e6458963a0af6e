//! Adjusts a lane's batch size and backoff after each batch, and searches for poison messages.
//!
//! A lane that is `alone` uses the isolated producer, which sends one record per request and is not
//! shared with healthy lanes.
//!
//! Invariant: an event is marked as failed only after the broker has rejected it on its own,
//! through the isolated producer. A rejection can apply to a whole batch, so the lane bisects the
//! rejected events until it finds the poison message. The batch size then doubles again with each
//! success.

use std::time::Duration;

/// Limits the backoff's exponent, so that the shift cannot overflow.
const MAX_DOUBLINGS: u32 = 20;

/// A lane's batch size and backoff limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of events in a batch.
    pub records: u32,
    /// The backoff after the first failure. It doubles with each further failure.
    pub first_wait: Duration,
    /// The maximum backoff.
    pub longest_wait: Duration,
}

/// The outcome of the events after a batch's acknowledged prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// All events were acknowledged.
    Complete,
    /// The remaining events were not sent, but nothing failed.
    Short,
    /// The broker rejected the content or size of a remaining event.
    Refused,
    /// Sending failed or its result is unknown, for a reason unrelated to the events.
    Failed {
        /// Whether only this lane is affected, so that it must continue on the isolated producer.
        alone: bool,
    },
}

/// The lane's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Fetch and send the next batch.
    Go,
    /// Back off for this long, then continue.
    Wait(Duration),
    /// Mark the first unacknowledged event as failed: the broker rejected it on its own.
    GiveUp,
}

/// The batch size and backoff state of one lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pace {
    limits: Limits,
    records: u32,
    /// The number of upcoming events that may include the rejected one.
    suspects: u32,
    alone: bool,
    failures: u32,
}

impl Pace {
    /// Starts with full batches on the shared producer.
    pub fn new(limits: Limits) -> Self {
        Self { limits, records: limits.records, suspects: 0, alone: false, failures: 0 }
    }

    /// The maximum size of the next batch.
    pub fn records(&self) -> u32 {
        self.records
    }

    /// Whether the lane uses the isolated producer, one batch at a time.
    pub fn alone(&self) -> bool {
        self.alone
    }

    /// The number of consecutive failures.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Records the result of a batch of `sent` events, of which the first `acknowledged` were
    /// delivered.
    pub fn ended(&mut self, sent: u32, acknowledged: u32, ending: Ending) -> Next {
        if acknowledged > 0 {
            self.failures = 0;
        }

        match ending {
            // Other lanes filled the send buffer, which does not count as a failure of this one.
            Ending::Short if acknowledged == 0 => Next::Wait(self.limits.first_wait),
            Ending::Complete | Ending::Short => {
                self.resize_after_success(acknowledged, ending);
                Next::Go
            }
            Ending::Refused => self.bisect(sent, acknowledged),
            Ending::Failed { alone } => {
                self.alone |= alone;
                self.wait()
            }
        }
    }

    /// Halves the remaining suspects during a search, and otherwise lets the batch grow. The lane
    /// leaves isolation once it has no suspects and is back at full batches.
    fn resize_after_success(&mut self, acknowledged: u32, ending: Ending) {
        self.suspects = self.suspects.saturating_sub(acknowledged);
        if self.suspects > 0 {
            self.records = self.suspects.div_ceil(2);
            return;
        }

        // An isolated batch takes one round trip per event, so on a slow link it runs out of time
        // long before it is full. It must still grow, or the lane would never leave isolation.
        if ending == Ending::Complete || self.alone {
            self.records = self.records.saturating_mul(2).min(self.limits.records);
        }
        if self.records >= self.limits.records {
            self.alone = false;
        }
    }

    /// Isolates the lane after a rejection, and limits the next batch to half of the rejected
    /// events.
    fn bisect(&mut self, sent: u32, acknowledged: u32) -> Next {
        let rejected = sent.saturating_sub(acknowledged);
        let found_poison = self.alone && sent == 1;
        self.alone = true;
        self.records = (rejected / 2).max(1);
        if found_poison {
            self.suspects = 0;
            Next::GiveUp
        } else {
            self.suspects = rejected;
            Next::Go
        }
    }

    /// Records a transient failure and returns the backoff.
    pub fn wait(&mut self) -> Next {
        let doublings = self.failures.min(MAX_DOUBLINGS);
        self.failures = self.failures.saturating_add(1);
        let wait = self.limits.first_wait.saturating_mul(1 << doublings);
        Next::Wait(wait.min(self.limits.longest_wait))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        records: 1_000,
        first_wait: Duration::from_millis(100),
        longest_wait: Duration::from_secs(5),
    };

    /// Simulates a lane with one poison message, for which the broker rejects the whole batch.
    /// Returns the index of the event that the lane gave up, and the number of batches it sent.
    fn batches_until_given_up(poison: u32) -> (u32, u32) {
        let (mut pace, mut first, mut batches) = (Pace::new(LIMITS), 0, 0);
        loop {
            batches += 1;
            let sent = pace.records();
            let ending = if (first..first + sent).contains(&poison) {
                Ending::Refused
            } else {
                Ending::Complete
            };

            let acknowledged = if ending == Ending::Complete { sent } else { 0 };
            match pace.ended(sent, acknowledged, ending) {
                Next::GiveUp => return (first, batches),
                Next::Go => first += acknowledged,
                Next::Wait(_) => unreachable!("nothing failed"),
            }
        }
    }

    #[test]
    fn isolates_a_poison_message_in_a_few_batches() {
        // The start, middle and end of the first batch, and two later batches. The limit allows for
        // the full batches before the poison message, and for the search within its batch.
        for poison in [0, 1, 499, 500, 999, 1_000, 7_777] {
            let (found, batches) = batches_until_given_up(poison);
            assert_eq!(found, poison);
            assert!(batches <= 24, "{batches} batches for {poison}");
        }
    }

    #[test]
    fn a_single_event_is_tried_alone_before_it_is_given_up() {
        let mut pace = Pace::new(LIMITS);
        assert_eq!(pace.ended(1, 0, Ending::Refused), Next::Go);
        assert!(pace.alone());
        assert_eq!(pace.ended(1, 0, Ending::Refused), Next::GiveUp);
    }

    #[test]
    fn a_lane_returns_to_the_shared_producer_when_all_goes_well() {
        let mut pace = Pace::new(LIMITS);
        pace.ended(1_000, 0, Ending::Refused);
        assert_eq!(pace.records(), 500);

        pace.ended(500, 500, Ending::Complete);
        assert_eq!((pace.records(), pace.alone()), (250, true));
        // The rejection does not recur, so the second half is acknowledged too.
        pace.ended(250, 250, Ending::Complete);
        pace.ended(250, 250, Ending::Complete);
        while pace.alone() {
            let sent = pace.records();
            assert_eq!(pace.ended(sent, sent, Ending::Complete), Next::Go);
        }
        assert_eq!(pace.records(), 1_000);
    }

    #[test]
    fn a_lane_leaves_isolation_although_its_batches_run_out_of_time() {
        const EVENTS_PER_DEADLINE: u32 = 10;
        let mut pace = Pace::new(LIMITS);
        pace.ended(1, 0, Ending::Refused);
        assert_eq!(pace.ended(1, 0, Ending::Refused), Next::GiveUp);

        for _ in 0..=LIMITS.records.ilog2() {
            assert!(pace.alone());
            match pace.records() {
                sent @ ..=EVENTS_PER_DEADLINE => pace.ended(sent, sent, Ending::Complete),
                sent => pace.ended(sent, EVENTS_PER_DEADLINE, Ending::Short),
            };
        }
        assert_eq!((pace.records(), pace.alone()), (LIMITS.records, false));
    }

    #[test]
    fn backoff_doubles_up_to_its_limit_and_never_gives_up() {
        let mut pace = Pace::new(LIMITS);
        let waits: Vec<_> =
            (0..100).map(|_| pace.ended(10, 0, Ending::Failed { alone: false })).collect();
        assert_eq!(waits[0], Next::Wait(Duration::from_millis(100)));
        assert_eq!(waits[1], Next::Wait(Duration::from_millis(200)));
        // Six doublings of 100 ms exceed the limit of 5 s.
        assert!(waits[6..].iter().all(|wait| *wait == Next::Wait(LIMITS.longest_wait)));
        assert!(!pace.alone());

        // One acknowledged event resets the backoff.
        assert_eq!(pace.ended(10, 1, Ending::Failed { alone: true }), waits[0]);
        assert!(pace.alone());
    }
}
