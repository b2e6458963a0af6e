//! The states of an erasure, which permanently deletes selected events, and its two-person rule.
//!
//! Invariant: an erasure runs only if the operator who approved it is neither the one who requested
//! it nor the one who applies it.

use crate::failure::named;
use crate::identity::is_same_person;

named!(
    /// The progress of an erasure.
    ErasureState {
        /// The matching events are being counted.
        Counting = "COUNTING",
        /// It awaits approval.
        Previewed = "PREVIEWED",
        /// It can be applied.
        Approved = "APPROVED",
        /// It is deleting, and cannot be stopped.
        Running = "RUNNING",
        /// It is complete.
        Done = "DONE",
        /// It ended with nothing deleted.
        Cancelled = "CANCELLED",
    }
);
named!(
    /// An operator's step.
    ErasureStep {
        /// A second operator agrees.
        Approve = "APPROVE",
        /// Deletion starts.
        Apply = "APPLY",
        /// The request is withdrawn.
        Cancel = "CANCEL",
    }
);

/// Why a step is not allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepError {
    /// The state has no such step.
    State(ErasureState),
    /// No second person has approved it, or the requester tried to.
    SecondPerson,
}

impl ErasureState {
    /// The state after `operator` takes a step.
    pub fn after(
        self,
        step: ErasureStep,
        operator: &str,
        requester: &str,
        approver: Option<&str>,
    ) -> Result<Self, StepError> {
        let is_other = |other: &str| !is_same_person(operator, other);
        match (self, step) {
            (Self::Previewed, ErasureStep::Approve) if is_other(requester) => Ok(Self::Approved),
            (Self::Approved, ErasureStep::Apply) if approver.is_some_and(is_other) => {
                Ok(Self::Running)
            }
            (Self::Previewed, ErasureStep::Approve | ErasureStep::Apply)
            | (Self::Approved, ErasureStep::Apply) => Err(StepError::SecondPerson),
            (Self::Counting | Self::Previewed | Self::Approved, ErasureStep::Cancel) => {
                Ok(Self::Cancelled)
            }
            _ => Err(StepError::State(self)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ErasureState::{Approved, Cancelled, Counting, Previewed, Running};
    use super::ErasureStep::{Apply, Approve, Cancel};
    use super::*;

    #[test]
    fn needs_a_second_person() {
        // Case does not tell people apart. A `local:` operator is identified by user name alone.
        for (requester, approver, allowed) in [
            ("ada@example.com", "bob@example.com", true),
            ("ada@example.com", "ada@example.org", true),
            ("local:ada@one", "local:bob@one", true),
            ("ada@example.com", "Ada@Example.com", false),
            ("local:ada@one", "local:ada@two", false),
            ("local:ada@one", "ada@example.com", false),
        ] {
            let approved = Previewed.after(Approve, approver, requester, None);
            assert_eq!(approved.is_ok(), allowed, "{requester} {approver}");
            // The same pair as starter and approver of an erasure that Carol requested.
            let applied = Approved.after(Apply, requester, "carol", Some(approver));
            assert_eq!(applied.is_ok(), allowed, "{requester} {approver}");
        }

        // It cannot start without any approval.
        assert_eq!(Previewed.after(Apply, "bob", "ada", None), Err(StepError::SecondPerson));
    }

    #[test]
    fn allows_only_these_transitions() {
        let allowed = [
            (Counting, Cancel, Cancelled),
            (Previewed, Approve, Approved),
            (Previewed, Cancel, Cancelled),
            (Approved, Apply, Running),
            (Approved, Cancel, Cancelled),
        ];

        // Operator, requester and approver all differ, so only the state decides.
        let all = ErasureState::ALL.iter().flat_map(|state| {
            ErasureStep::ALL.iter().filter_map(|step| {
                Some((*state, *step, state.after(*step, "carol", "ada", Some("bob")).ok()?))
            })
        });
        assert_eq!(all.collect::<Vec<_>>(), allowed);
    }
}
