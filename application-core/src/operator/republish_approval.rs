//! The two-person rule for a republish. Consumers discard a resent event as a duplicate only within
//! its requeue horizon. Past that, the approver must differ from the operator who starts it.

use super::approval::is_second_operator;
use super::ports::{Refusal, StoredBulk};
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::identity::OperatorId;

/// The facts that decide whether a republish needs a second operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepublishApproval {
    /// Whether an event is past its requeue horizon now, so that inboxes may have forgotten it.
    pub past_horizon: bool,
    /// The operator who started it.
    pub started_by: Option<String>,
}

impl RepublishApproval {
    /// The state of a republish after a step. The horizon can pass during a pause, so resuming is
    /// checked like starting, and a paused republish can be approved.
    pub fn after(
        &self,
        step: BulkStep,
        bulk: &StoredBulk,
        operator: &OperatorId,
    ) -> Result<BulkState, Refusal> {
        if (bulk.state, step) == (BulkState::Paused, BulkStep::Approve) {
            return Ok(BulkState::Paused);
        }

        let state = bulk.state.after(step).ok_or(Refusal::Bulk(Some(bulk.state)))?;
        let starter = self.started_by.as_deref().unwrap_or(operator.as_str());
        let approved = is_second_operator(starter, bulk.approver.as_deref());
        if state == BulkState::Running && self.past_horizon && !approved {
            Err(Refusal::NoApproval)
        } else {
            Ok(state)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domain_core::delivery::Disposition;

    #[test]
    fn needs_a_second_operator_to_start_or_resume_past_the_horizon() {
        use BulkState::{Cancelled, Paused, Previewed, Running};
        use BulkStep::{Apply, Approve, Cancel, Resume};
        let ada = OperatorId::parse("ada").unwrap();
        let denied = || Err(Refusal::NoApproval);

        struct Case {
            past_horizon: bool,
            state: BulkState,
            started_by: Option<&'static str>,
            approver: Option<&'static str>,
            /// The step that Ada takes.
            step: BulkStep,
            expected: Result<BulkState, Refusal>,
        }

        for Case { past_horizon, state, started_by, approver, step, expected } in [
            // Within the horizon, no approval is needed.
            Case {
                past_horizon: false,
                state: Previewed,
                started_by: None,
                approver: None,
                step: Apply,
                expected: Ok(Running),
            },
            // Past it, starting needs an approval.
            Case {
                past_horizon: true,
                state: Previewed,
                started_by: None,
                approver: None,
                step: Apply,
                expected: denied(),
            },
            // Ada's own approval does not count, in any spelling, but Bob's does.
            Case {
                past_horizon: true,
                state: Previewed,
                started_by: None,
                approver: Some("Ada"),
                step: Apply,
                expected: denied(),
            },
            Case {
                past_horizon: true,
                state: Previewed,
                started_by: None,
                approver: Some("bob"),
                step: Apply,
                expected: Ok(Running),
            },
            // Resuming needs an approval too, and not by Bob, who started it.
            Case {
                past_horizon: true,
                state: Paused,
                started_by: Some("bob"),
                approver: None,
                step: Resume,
                expected: denied(),
            },
            Case {
                past_horizon: true,
                state: Paused,
                started_by: Some("bob"),
                approver: Some("bob"),
                step: Resume,
                expected: denied(),
            },
            // Ada can approve it during the pause, and then resume it herself.
            Case {
                past_horizon: true,
                state: Paused,
                started_by: Some("bob"),
                approver: None,
                step: Approve,
                expected: Ok(Paused),
            },
            Case {
                past_horizon: true,
                state: Paused,
                started_by: Some("bob"),
                approver: Some("ada"),
                step: Resume,
                expected: Ok(Running),
            },
            // Cancelling needs no approval.
            Case {
                past_horizon: true,
                state: Paused,
                started_by: Some("bob"),
                approver: None,
                step: Cancel,
                expected: Ok(Cancelled),
            },
        ] {
            let approval =
                RepublishApproval { past_horizon, started_by: started_by.map(str::to_owned) };
            let bulk = StoredBulk {
                state,
                disposition: Disposition::Requeue,
                approver: approver.map(str::to_owned),
            };
            let after = approval.after(step, &bulk, &ada);
            assert_eq!(after, expected, "{step} on {bulk:?}, {approval:?}");
        }
    }
}
