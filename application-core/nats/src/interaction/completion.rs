//! Counts the peers' results of a NATS operation as votes, and decides its outcome. A *unit* holds
//! one vote, and is a branch or a peer.

use super::BranchState;
use std::collections::BTreeMap;

/// The condition under which an operation succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompletionMode {
    /// Every request is published; no results are expected.
    None,
    /// One unit succeeded.
    FirstSuccess,
    /// Every unit is terminal, whether or not it succeeded.
    AllTerminal,
    /// Every unit succeeded.
    AllSuccessful,
    /// Enough units succeeded.
    Quorum(Quorum),
}

/// The size of a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quorum {
    /// A number of units.
    Count(u64),
    /// A fraction of the admitted units, rounded up.
    Fraction {
        /// At least 1 and at most the denominator.
        numerator: u64,
        /// At least 1.
        denominator: u64,
    },
}

/// The holder of one vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Each branch.
    Branch,
    /// Each peer: it succeeds with any of its branches, and is open while any of them is.
    Peer,
}

/// The decision of an operation. It is made once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The completion condition was met.
    Succeeded,
    /// The deadline passed with some successes, and the contract accepts that.
    Partial,
    /// The condition became impossible, or the deadline passed.
    Failed,
    /// A caller cancelled the operation before it was decided.
    Cancelled,
    /// The outcome cannot be known.
    Indeterminate,
}

/// The votes of an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// The units admitted.
    pub units: u64,
    /// The units that succeeded.
    pub succeeded: u64,
    /// The units that have not succeeded and still can.
    pub open: u64,
    /// The branches that are not terminal.
    pub open_branches: u64,
}

/// How votes become a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The success condition.
    pub mode: CompletionMode,
    /// The holder of one vote.
    pub unit: Unit,
    /// Whether a timeout with some successes is [`Outcome::Partial`] (`onTimeout: partial`).
    pub partial_on_timeout: bool,
}

/// The state of one unit's branches.
#[derive(Clone, Copy, Default)]
struct Vote {
    any_succeeded: bool,
    any_open: bool,
}

impl Outcome {
    /// The name in stored records and in output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "SUCCEEDED",
            Self::Partial => "PARTIAL",
            Self::Failed => "FAILED",
            Self::Cancelled => "CANCELLED",
            Self::Indeterminate => "INDETERMINATE",
        }
    }
}

impl Rule {
    /// Counts branches, each given as its peer and its state.
    pub fn tally<'a>(self, branches: impl Iterator<Item = (&'a str, BranchState)>) -> Tally {
        let mut tally = Tally::default();
        let mut peer_votes: BTreeMap<&str, Vote> = BTreeMap::new();
        let mut branch_votes = Vec::new();
        for (peer, state) in branches {
            let vote =
                Vote { any_succeeded: state == BranchState::Succeeded, any_open: state.is_open() };
            if vote.any_open {
                tally.open_branches += 1;
            }
            match self.unit {
                Unit::Branch => branch_votes.push(vote),
                Unit::Peer => {
                    let merged = peer_votes.entry(peer).or_default();
                    merged.any_succeeded |= vote.any_succeeded;
                    merged.any_open |= vote.any_open;
                }
            }
        }

        for vote in branch_votes.into_iter().chain(peer_votes.into_values()) {
            tally.units += 1;
            if vote.any_succeeded {
                tally.succeeded += 1;
            } else if vote.any_open {
                tally.open += 1;
            }
        }
        tally
    }

    /// The successes needed out of this many units.
    pub fn threshold(self, units: u64) -> u64 {
        match self.mode {
            CompletionMode::AllTerminal => 0,
            CompletionMode::FirstSuccess => 1,
            CompletionMode::None | CompletionMode::AllSuccessful => units,
            CompletionMode::Quorum(Quorum::Count(count)) => count,
            CompletionMode::Quorum(Quorum::Fraction { numerator, denominator }) => {
                let product = u128::from(numerator) * u128::from(units);
                u64::try_from(product.div_ceil(u128::from(denominator.max(1)))).unwrap_or(u64::MAX)
            }
        }
    }

    /// The decision before the deadline, if the votes already determine it.
    pub fn decide(self, tally: Tally) -> Option<Outcome> {
        let needed = self.threshold(tally.units);
        match self.mode {
            CompletionMode::AllTerminal => (tally.open_branches == 0).then_some(Outcome::Succeeded),
            _ if tally.succeeded >= needed => Some(Outcome::Succeeded),
            CompletionMode::None => (tally.open_branches == 0).then_some(Outcome::Indeterminate),
            _ => (tally.succeeded + tally.open < needed).then_some(Outcome::Failed),
        }
    }

    /// The decision of an operation that is undecided at its deadline.
    pub fn at_deadline(self, tally: Tally) -> Outcome {
        match self.mode {
            CompletionMode::None => Outcome::Indeterminate,
            _ if self.partial_on_timeout && tally.succeeded > 0 => Outcome::Partial,
            _ => Outcome::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BranchState as State, CompletionMode as Mode, Outcome::*, *};

    fn rule(mode: Mode, unit: Unit) -> Rule {
        Rule { mode, unit, partial_on_timeout: true }
    }

    fn fraction(numerator: u64, denominator: u64) -> Mode {
        Mode::Quorum(Quorum::Fraction { numerator, denominator })
    }

    #[test]
    fn rounds_fractions_up_without_overflow() {
        let needed = |mode, units| rule(mode, Unit::Branch).threshold(units);
        assert_eq!([1, 3, 4, 1000].map(|units| needed(fraction(2, 3), units)), [1, 2, 3, 667]);
        assert_eq!(needed(fraction(u64::MAX - 1, u64::MAX), 1024), 1024);
    }

    #[test]
    fn a_peer_votes_once_and_is_terminal_with_its_last_branch() {
        let branches = [
            ("a", State::Succeeded),
            ("a", State::Succeeded),
            ("a", State::Dispatched),
            ("b", State::Unsuccessful),
        ];
        let by_peer = rule(Mode::AllTerminal, Unit::Peer);
        let tally = by_peer.tally(branches.into_iter());
        assert_eq!((tally.units, tally.succeeded, tally.open), (2, 1, 0));
        assert_eq!(by_peer.decide(tally), None);

        let tally = rule(Mode::AllTerminal, Unit::Branch).tally(branches.into_iter());
        assert_eq!((tally.units, tally.succeeded, tally.open), (4, 2, 1));
    }

    #[test]
    fn decides_each_mode() {
        let (yes, no) = (Some(Succeeded), Some(Failed));
        let modes = [
            Mode::None,
            Mode::FirstSuccess,
            Mode::AllTerminal,
            Mode::AllSuccessful,
            fraction(2, 3),
        ];

        // Each row has how many of three units have succeeded and are open, and then the decision
        // under each of the `modes`. `None` means that the operation is still undecided.
        for (succeeded, open, expected) in [
            (0, 3, [None; 5]),
            (1, 2, [None, yes, None, None, None]),
            (2, 1, [None, yes, None, None, yes]),
            (3, 0, [yes; 5]),
            (0, 1, [None, None, None, no, no]),
            (0, 0, [Some(Indeterminate), no, yes, no, no]),
        ] {
            let tally = Tally { units: 3, succeeded, open, open_branches: open };
            assert_eq!(
                modes.map(|mode| rule(mode, Unit::Branch).decide(tally)),
                expected,
                "{tally:?}"
            );
        }
    }

    #[test]
    fn a_timeout_is_partial_only_if_allowed_and_a_unit_succeeded() {
        let tally = |succeeded| Tally { units: 3, succeeded, open: 2, open_branches: 2 };
        let lenient = rule(Mode::AllSuccessful, Unit::Branch);
        let strict = Rule { partial_on_timeout: false, ..lenient };
        assert_eq!(lenient.at_deadline(tally(1)), Partial);
        assert_eq!(lenient.at_deadline(tally(0)), Failed);
        assert_eq!(strict.at_deadline(tally(1)), Failed);
        assert_eq!(rule(Mode::None, Unit::Branch).at_deadline(tally(1)), Indeterminate);
    }
}
