//! The steps that an operator may take on a replay, in which a consumer reads part of a topic
//! again.
//!
//! Invariant: a replay is approved or started only after its events are counted. One that
//! reprocesses applied events needs an approver who neither requested it nor starts it.

use crate::inbox::ports::ReplayStatus;
use crate::operator::approval::is_second_operator;
use crate::operator::ports::Refusal;
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::identity::OperatorId;

impl ReplayStatus {
    /// The replay's state after `operator` takes `step`.
    ///
    /// # Errors
    /// The step is not allowed in this state, the events are not counted yet, or a second person
    /// must approve.
    pub fn after(&self, step: BulkStep, operator: &OperatorId) -> Result<BulkState, Refusal> {
        let after = self.state.after(step).ok_or(Refusal::Bulk(Some(self.state)))?;
        if matches!(step, BulkStep::Approve | BulkStep::Apply) && self.counted.is_none() {
            return Err(Refusal::Uncounted);
        }
        let lacks_second_person = match step {
            BulkStep::Approve => operator.is_person(&self.asked_by),
            BulkStep::Apply => !is_second_operator(operator.as_str(), self.approver.as_deref()),
            _ => false,
        };
        if self.reprocesses() && lacks_second_person { Err(Refusal::NoApproval) } else { Ok(after) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inbox::ports::Consumer;
    use domain_core::hashing::Sha256Digest;
    use domain_core::identity::{CommandId, ConsumerId};

    #[test]
    fn reprocessing_needs_approval_by_a_second_person() {
        let operator = |name: &str| OperatorId::parse(name).expect("valid");
        let mut replay = ReplayStatus {
            id: CommandId::parse("r").expect("valid"),
            consumer: Consumer {
                id: ConsumerId::parse("revenue").expect("valid"),
                // A generation above 0 makes the replay reprocess applied events.
                effect_generation: 1,
            },
            topic: "t".to_owned(),
            state: BulkState::Previewed,
            asked_by: "ada".to_owned(),
            approver: None,
            counted: None,
            fates: None,
            left: None,
            problem: None,
        };
        let begin = |replay: &ReplayStatus| replay.after(BulkStep::Apply, &operator("ada"));
        let approve =
            |replay: &ReplayStatus, name| replay.after(BulkStep::Approve, &operator(name));

        // Nothing is allowed before the events are counted.
        assert_eq!(begin(&replay), Err(Refusal::Uncounted));
        assert_eq!(approve(&replay, "grace"), Err(Refusal::Uncounted));

        // Ada requested it, so she cannot approve it, however she spells her name. The count and
        // the hash do not matter.
        replay.counted = Some((7, Sha256Digest::of(b"")));
        assert_eq!(begin(&replay), Err(Refusal::NoApproval));
        assert_eq!(approve(&replay, "Ada"), Err(Refusal::NoApproval));
        assert_eq!(approve(&replay, "grace"), Ok(BulkState::Previewed));

        // Grace has approved it, so Ada can start it, but Grace cannot.
        replay.approver = Some("grace".to_owned());
        assert_eq!(begin(&replay), Ok(BulkState::Running));
        let other = replay.after(BulkStep::Apply, &operator("grace"));
        assert_eq!(other, Err(Refusal::NoApproval));

        // A replay that does not reprocess needs no approval.
        replay.approver = None;
        replay.consumer.effect_generation = 0;
        assert_eq!(begin(&replay), Ok(BulkState::Running));

        // It cannot be paused before it runs.
        let pause = replay.after(BulkStep::Pause, &operator("ada"));
        assert_eq!(pause, Err(Refusal::Bulk(Some(BulkState::Previewed))));
    }
}
