//! The states of a cutover, which hands publishing from one system to another.
//!
//! Invariant: only an approved cutover runs, an abort is never reversed, and a cutover that has
//! passed its point of no return is never aborted.

use crate::failure::named;

named!(
    /// The state of a cutover.
    CutoverState {
        /// Recorded, and waiting for approval.
        Planned = "PLANNED",
        /// Approved, and not started.
        Approved = "APPROVED",
        /// Started. Its runner may have stopped since.
        Running = "RUNNING",
        /// Its steps are being undone.
        Aborting = "ABORTING",
        /// Every step is done.
        Completed = "COMPLETED",
        /// Every step was undone.
        Aborted = "ABORTED",
        /// Left unfinished after its point of no return, and replaced by a cutover in the other
        /// direction.
        Superseded = "SUPERSEDED",
    }
);

/// A request to change the state of a cutover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// Approve the plan.
    Approve,
    /// Start or resume.
    Run,
    /// Start or resume undoing.
    Abort,
    /// The last step was done or undone.
    Finish,
    /// Replace it with another cutover.
    Supersede,
}

impl CutoverState {
    /// The state after a transition, or `None` if it is not allowed.
    /// `committed` is true past the point of no return.
    pub fn after(self, transition: Transition, committed: bool) -> Option<Self> {
        match (self, transition, committed) {
            (Self::Planned, Transition::Approve, _) => Some(Self::Approved),
            (Self::Approved | Self::Running, Transition::Run, _) => Some(Self::Running),
            (_, Transition::Abort, false) if !self.is_finished() => Some(Self::Aborting),
            (Self::Running, Transition::Finish, _) => Some(Self::Completed),
            (Self::Aborting, Transition::Finish, _) => Some(Self::Aborted),
            (Self::Running, Transition::Supersede, true) => Some(Self::Superseded),
            _ => None,
        }
    }

    /// Whether another cutover may be planned.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Completed | Self::Aborted | Self::Superseded)
    }

    /// Whether steps may have taken effect, and the cutover is not finished.
    pub fn is_in_progress(self) -> bool {
        matches!(self, Self::Running | Self::Aborting)
    }
}

#[cfg(test)]
mod tests {
    use super::CutoverState::*;
    use super::Transition::*;
    use super::*;

    #[test]
    fn allows_exactly_these_transitions() {
        let allowed = |committed| {
            let pairs = CutoverState::ALL.iter().flat_map(|state| {
                [Approve, Run, Abort, Finish, Supersede].map(|transition| (*state, transition))
            });
            let after = |(state, transition): (CutoverState, _)| {
                Some((state, transition, state.after(transition, committed)?))
            };
            pairs.filter_map(after).collect::<Vec<_>>()
        };
        assert_eq!(
            allowed(false),
            [
                (Planned, Approve, Approved),
                (Planned, Abort, Aborting),
                (Approved, Run, Running),
                (Approved, Abort, Aborting),
                (Running, Run, Running),
                (Running, Abort, Aborting),
                (Running, Finish, Completed),
                (Aborting, Abort, Aborting),
                (Aborting, Finish, Aborted),
            ]
        );

        let mut committed = allowed(true);
        committed.retain(|(state, ..)| *state == Running);
        assert_eq!(
            committed,
            [
                (Running, Run, Running),
                (Running, Finish, Completed),
                (Running, Supersede, Superseded),
            ]
        );
    }
}
