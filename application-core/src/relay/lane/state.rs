//! The relay's state machine for one lane: whether it may fetch, and when a rejected event counts
//! as a poison message.
//!
//! Invariant: an event is a poison message only after the broker has rejected it twice on its own,
//! and the topic matched its binding after each rejection. The topic may have been fixed between
//! the first rejection and its check.

use crate::relay::id::Position;

/// The state of one lane in one worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::relay) struct LaneState {
    phase: Phase,
    /// The event that was rejected once on its own, by a topic that matched its binding.
    suspect: Option<Position>,
    lease: Lease,
    writes: Writes,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Sending,
    /// A batch ended incomplete. The batches behind it must end before the lane fetches again.
    Draining,
    /// An event was rejected on its own, and the topic is being compared with its binding.
    CheckingTopic,
    /// The event is a poison message.
    /// Until that is stored, a fetch would let its successors overtake it.
    RecordingPoison,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Lease {
    #[default]
    Held,
    /// Another worker owns the lane, or soon will. In-flight batches are still awaited.
    Lost,
}

/// Whether the lane has writes that the store has not answered yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Writes {
    #[default]
    Flushed,
    Pending,
}

/// An input of the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relay) enum LaneEvent {
    /// A batch ended with unacknowledged events.
    BatchIncomplete,
    /// The last in-flight batch ended.
    Drained,
    /// The broker rejected a batch of one event from the producer that only failing lanes use.
    RejectedAlone,
    /// The topic matches its binding, so it does not explain the rejection of this event.
    TopicMatches(Position),
    /// The topic differs from its binding, or could not be checked.
    TopicChanged,
    /// The store answered the write of a failed event.
    FailureWritten,
    WriteQueued,
    /// The store answered the lane's queued writes.
    WritesAnswered,
    LeaseRenewed,
    LeaseLost,
}

/// The event cannot occur in the lane's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relay) struct IllegalTransition;

impl LaneState {
    pub(in crate::relay) fn next(mut self, event: LaneEvent) -> Result<Self, IllegalTransition> {
        use {LaneEvent::*, Phase::*};
        match (self.phase, event) {
            (_, WriteQueued) => self.writes = Writes::Pending,
            (_, WritesAnswered) => self.writes = Writes::Flushed,
            (_, LeaseRenewed) => self.lease = Lease::Held,
            (_, LeaseLost) => self.lease = Lease::Lost,
            (Sending | Draining, BatchIncomplete) => self.phase = Draining,
            (Sending | Draining, Drained) => self.phase = Sending,
            (Sending, RejectedAlone) => self.phase = CheckingTopic,
            (CheckingTopic, TopicMatches(event)) if self.suspect == Some(event) => {
                self.phase = RecordingPoison;
            }
            (CheckingTopic, TopicMatches(event)) => {
                (self.phase, self.suspect) = (Sending, Some(event));
            }
            // Forgetting the suspect gives a requeued event both attempts again.
            (CheckingTopic, TopicChanged) | (Sending | RecordingPoison, FailureWritten) => {
                (self.phase, self.suspect) = (Sending, None);
            }
            _ => return Err(IllegalTransition),
        }
        Ok(self)
    }

    pub(in crate::relay) fn may_fetch(self) -> bool {
        (self.phase, self.lease) == (Phase::Sending, Lease::Held)
    }

    /// Whether the lane has unfinished work other than in-flight batches.
    pub(in crate::relay) fn is_busy(self) -> bool {
        matches!(self.phase, Phase::CheckingTopic | Phase::RecordingPoison)
            || self.writes == Writes::Pending
    }

    pub(in crate::relay) fn is_draining(self) -> bool {
        self.phase == Phase::Draining
    }

    pub(in crate::relay) fn has_poison(self) -> bool {
        self.phase == Phase::RecordingPoison
    }

    pub(in crate::relay) fn is_lost(self) -> bool {
        self.lease == Lease::Lost
    }
}

#[cfg(test)]
mod tests {
    use super::{LaneEvent::*, Phase::*, *};

    const PHASES: [Phase; 4] = [Sending, Draining, CheckingTopic, RecordingPoison];
    /// Two arbitrary events.
    const A: Position = Position(7);
    const B: Position = Position(8);

    fn state(phase: Phase, suspect: Option<Position>) -> LaneState {
        LaneState { phase, suspect, ..LaneState::default() }
    }

    #[test]
    fn phase_transitions() {
        // An expected result is the next phase and suspect: A is `kept`, or `cleared`.
        let kept = |phase| Some((phase, Some(A)));
        let illegal = None;
        let cleared = Some((Sending, None));
        // One column for each of `PHASES`, with A as the suspect.
        #[rustfmt::skip]
        let table = [
            (BatchIncomplete, [kept(Draining), kept(Draining), illegal, illegal]),
            (Drained,         [kept(Sending), kept(Sending), illegal, illegal]),
            (RejectedAlone,   [kept(CheckingTopic), illegal, illegal, illegal]),
            (TopicMatches(A), [illegal, illegal, kept(RecordingPoison), illegal]),
            (TopicMatches(B), [illegal, illegal, Some((Sending, Some(B))), illegal]),
            (TopicChanged,    [illegal, illegal, cleared, illegal]),
            (FailureWritten,  [cleared, illegal, illegal, cleared]),
        ];

        for (event, row) in table {
            for (phase, expected) in PHASES.into_iter().zip(row) {
                let expected = expected.map(|(phase, suspect)| state(phase, suspect));
                let next = state(phase, Some(A)).next(event).ok();
                assert_eq!(next, expected, "{event:?} in {phase:?}");
            }
        }
    }

    #[test]
    fn a_first_rejection_is_retried() {
        let next = state(CheckingTopic, None).next(TopicMatches(A));
        assert_eq!(next, Ok(state(Sending, Some(A))));
    }

    #[test]
    fn lease_and_writes_are_independent_of_the_phase() {
        for (phase, busy) in
            [(Sending, false), (Draining, false), (CheckingTopic, true), (RecordingPoison, true)]
        {
            let before = state(phase, Some(A));
            assert_eq!(before.may_fetch(), phase == Sending);
            assert_eq!(before.is_busy(), busy);

            let lost = before.next(LeaseLost).unwrap();
            assert!(lost.is_lost() && !lost.may_fetch());
            assert_eq!(lost.next(LeaseRenewed), Ok(before));

            let queued = before.next(WriteQueued).unwrap();
            assert!(queued.is_busy());
            assert_eq!(queued.may_fetch(), before.may_fetch());
            assert_eq!(queued.next(WritesAnswered), Ok(before));
        }
    }
}
