//! The approval that an action needs, and the two-person rule.
//!
//! Invariant: names are compared only by [`is_same_person`], and the identities behind them only by
//! the store. Each action decides which roles must be different people:
//!
//! | action | must differ |
//! |---|---|
//! | destructive bulk action; republish past the requeue horizon | approver and starter |
//! | reprocessing replay; erasure | requester and approver; approver and starter |
//! | cutover without an approval reference | planner and approver |

use domain_core::identity::is_same_person;

/// The approval that one request needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ApprovalClass {
    /// None.
    NotNeeded,
    /// A ticket that the operator types.
    /// It is audited as unverified, so it never suffices for several events or records.
    Reference,
    /// A step of a two-person action. Only the store can tell whether the rule applies, for example
    /// whether a republish is past its horizon, so the rule is checked in its transaction, with the
    /// action's row locked.
    SecondOperator {
        /// The operator of the earlier step that must have been taken by another person, if it has
        /// been taken.
        other_than: Option<String>,
    },
}

impl ApprovalClass {
    /// [`Self::Reference`] if the action is destructive.
    pub(crate) fn reference_if(destructive: bool) -> Self {
        if destructive { Self::Reference } else { Self::NotNeeded }
    }
}

/// Whether there is an approver, and it is another person than `operator`.
pub(crate) fn is_second_operator(operator: &str, approver: Option<&str>) -> bool {
    approver.is_some_and(|approver| !is_same_person(operator, approver))
}
