//! The two-person rule for a republish, the bulk action that sends delivered events again.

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

        for (past_horizon, state, started_by, approver, step, expected) in [
            (false, Previewed, None, None, Apply, Ok(Running)),
            (true, Previewed, None, None, Apply, denied()),
            (true, Previewed, None, Some("Ada"), Apply, denied()),
            (true, Previewed, None, Some("bob"), Apply, Ok(Running)),
            (true, Paused, Some("bob"), None, Resume, denied()),
            (true, Paused, Some("bob"), Some("bob"), Resume, denied()),
            (true, Paused, Some("bob"), None, Approve, Ok(Paused)),
            (true, Paused, Some("bob"), Some("ada"), Resume, Ok(Running)),
            (true, Paused, Some("bob"), None, Cancel, Ok(Cancelled)),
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
