//! The state machine of one branch of a NATS operation: a request to one peer, over one or more
//! attempts.
//!
//! To *claim* a branch is to start an attempt, which expires with its lease. Each claim has a new
//! fence. A result must repeat it, so that a late result of an earlier attempt is ignored.

/// The state of a branch. The first three are open; the others are terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BranchState {
    /// The next attempt has not started.
    Waiting,
    /// The request is stored, and its publication is not yet confirmed.
    Claimed,
    /// The request is published, and its result is pending.
    Dispatched,
    /// The result met the success condition, or no result was expected.
    Succeeded,
    /// The result was accepted and did not meet the success condition.
    Unsuccessful,
    /// No attempts or no time remained.
    Exhausted,
    /// The peer's authorization was withdrawn.
    Revoked,
    /// The peer confirmed a cancellation, or the branch was cancelled between attempts.
    Stopped,
    /// The peer may or may not have done the work.
    Indeterminate,
}

/// A branch's state with its attempt number and fencing token, both 0 before the first claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Branch {
    /// The state.
    pub state: BranchState,
    /// The number of attempts started.
    pub attempt: u32,
    /// Increases with every claim.
    pub fence: u64,
}

/// An input of the branch state table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BranchEvent {
    /// The next attempt starts.
    Claim,
    /// The broker confirmed the request of this attempt.
    Published {
        /// The attempt whose request was published.
        attempt: u32,
        /// Whether the interaction expects a result.
        awaits_result: bool,
    },
    /// A verified result arrived.
    Result {
        /// The attempt that the result names.
        attempt: u32,
        /// The fence that the result names.
        fence: u64,
        /// Whether it meets the success condition.
        successful: bool,
    },
    /// The attempt's lease expired, or the check of its result asked for another attempt.
    Retry {
        /// The attempt limit.
        max_attempts: u32,
    },
    /// The operation's deadline passed.
    Deadline,
    /// The peer's authorization was withdrawn.
    Revoke,
    /// The operation needs no further attempts.
    Withdraw,
    /// The peer confirmed that it stopped this attempt.
    Stopped {
        /// The attempt that the confirmation names.
        attempt: u32,
        /// The fence that the confirmation names.
        fence: u64,
    },
    /// The outcome can no longer be learned.
    Abandon,
}

/// Why an event leaves a branch unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ignored {
    /// The branch is terminal.
    Terminal,
    /// The event names an attempt or fence that is not in flight.
    Stale,
    /// The event does not apply to this open state.
    Inapplicable,
}

impl BranchState {
    /// Whether the branch can still change.
    pub fn is_open(self) -> bool {
        self == Self::Waiting || self.is_in_flight()
    }

    /// Whether a peer may be working on the current attempt.
    pub fn is_in_flight(self) -> bool {
        matches!(self, Self::Claimed | Self::Dispatched)
    }

    /// The name in stored records and in output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "WAITING",
            Self::Claimed => "CLAIMED",
            Self::Dispatched => "DISPATCHED",
            Self::Succeeded => "SUCCEEDED",
            Self::Unsuccessful => "UNSUCCESSFUL",
            Self::Exhausted => "EXHAUSTED",
            Self::Revoked => "REVOKED",
            Self::Stopped => "STOPPED",
            Self::Indeterminate => "INDETERMINATE",
        }
    }
}

impl Branch {
    /// A branch before its first attempt.
    pub const NEW: Self = Self { state: BranchState::Waiting, attempt: 0, fence: 0 };

    /// A branch whose request another application published.
    pub const GATHERED: Self = Self { state: BranchState::Dispatched, attempt: 1, fence: 1 };

    /// Checks that a message belongs to the attempt in flight.
    ///
    /// # Errors
    /// [`Ignored::Terminal`] or [`Ignored::Stale`].
    pub fn expects(self, attempt: u32, fence: u64) -> Result<(), Ignored> {
        if !self.state.is_open() {
            Err(Ignored::Terminal)
        } else if self.state.is_in_flight() && (attempt, fence) == (self.attempt, self.fence) {
            Ok(())
        } else {
            Err(Ignored::Stale)
        }
    }

    /// Applies an event.
    ///
    /// # Errors
    /// [`Ignored`] if the branch stays as it is.
    pub fn next(self, event: BranchEvent) -> Result<Self, Ignored> {
        use {BranchEvent as Event, BranchState as State};
        if !self.state.is_open() {
            return Err(Ignored::Terminal);
        }

        let state = match (self.state, event) {
            (State::Waiting, Event::Claim) => {
                return Ok(Self {
                    state: State::Claimed,
                    attempt: self.attempt + 1,
                    fence: self.fence + 1,
                });
            }
            (State::Waiting, Event::Deadline) => State::Exhausted,
            (State::Waiting, Event::Withdraw) => State::Stopped,
            (State::Claimed, Event::Published { attempt, awaits_result }) => {
                self.expects(attempt, self.fence)?;
                if awaits_result { State::Dispatched } else { State::Succeeded }
            }
            (_, Event::Result { attempt, fence, successful }) => {
                self.expects(attempt, fence)?;
                if successful { State::Succeeded } else { State::Unsuccessful }
            }
            (_, Event::Stopped { attempt, fence }) => {
                self.expects(attempt, fence)?;
                State::Stopped
            }
            (State::Claimed | State::Dispatched, Event::Retry { max_attempts }) => {
                if self.attempt < max_attempts { State::Waiting } else { State::Exhausted }
            }
            (_, Event::Revoke) => State::Revoked,
            (_, Event::Abandon) => State::Indeterminate,
            _ => return Err(Ignored::Inapplicable),
        };
        Ok(Self { state, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::{BranchEvent as Event, BranchState::*, *};

    #[test]
    fn follows_the_state_table() {
        let success = |attempt, fence| Event::Result { attempt, fence, successful: true };
        let failure = |attempt, fence| Event::Result { attempt, fence, successful: false };
        let request_sent = |attempt| Event::Published { attempt, awaits_result: true };
        let notice_sent = |attempt| Event::Published { attempt, awaits_result: false };
        let stopped = |attempt, fence| Event::Stopped { attempt, fence };
        let stale = Err(Ignored::Stale);
        let inapplicable = Err(Ignored::Inapplicable);

        // The next state from WAITING, CLAIMED and DISPATCHED, at attempt 2 and fence 2.
        let table = [
            (Event::Claim, [Ok(Claimed), inapplicable, inapplicable]),
            (request_sent(2), [inapplicable, Ok(Dispatched), inapplicable]),
            (notice_sent(2), [inapplicable, Ok(Succeeded), inapplicable]),
            (request_sent(1), [inapplicable, stale, inapplicable]),
            (success(2, 2), [stale, Ok(Succeeded), Ok(Succeeded)]),
            (failure(2, 2), [stale, Ok(Unsuccessful), Ok(Unsuccessful)]),
            (success(1, 2), [stale; 3]),
            (success(2, 1), [stale; 3]),
            (success(3, 3), [stale; 3]),
            (Event::Retry { max_attempts: 3 }, [inapplicable, Ok(Waiting), Ok(Waiting)]),
            (Event::Retry { max_attempts: 2 }, [inapplicable, Ok(Exhausted), Ok(Exhausted)]),
            (Event::Deadline, [Ok(Exhausted), inapplicable, inapplicable]),
            (Event::Revoke, [Ok(Revoked); 3]),
            (Event::Withdraw, [Ok(Stopped), inapplicable, inapplicable]),
            (stopped(2, 2), [stale, Ok(Stopped), Ok(Stopped)]),
            (stopped(1, 1), [stale; 3]),
            (Event::Abandon, [Ok(Indeterminate); 3]),
        ];

        let at = |state| Branch { state, attempt: 2, fence: 2 };
        for (event, expected) in table {
            let next = |state| at(state).next(event).map(|branch| branch.state);
            assert_eq!([Waiting, Claimed, Dispatched].map(next), expected, "{event:?}");
            for state in [Succeeded, Unsuccessful, Exhausted, Revoked, Stopped, Indeterminate] {
                assert_eq!(next(state), Err(Ignored::Terminal));
            }
        }

        let claimed = at(Waiting).next(Event::Claim).unwrap();
        assert_eq!((claimed.attempt, claimed.fence), (3, 3));
    }
}
