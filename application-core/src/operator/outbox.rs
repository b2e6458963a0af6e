//! Permissions and approvals of the actions on events, the outbox, held records, bulk actions and
//! replays.

use super::access::{covers_destination, may_read, within_reach};
use super::action::{Action, Requirements, submit};
use super::approval::ApprovalClass;
use super::ports::{
    ActionContext, ActionOutcome, DispositionRequest, OperatorAction, PauseTarget, Refusal,
};
use super::{Denial, Justification, Operators, Principal};
use crate::inbox::ports::ReplayStatus;
use async_trait::async_trait;
use domain_core::bulk::BulkStep;
use domain_core::delivery::Disposition;
use domain_core::identity::CommandId;
use domain_core::inbox::Resume;
use domain_core::permission::Permission;

/// A request for an operator action. The authenticated principal is passed separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionRequest {
    /// The idempotency key: repeating the request returns the saved outcome and changes nothing.
    pub id: CommandId,
    /// The reason, for the audit log.
    pub why: Justification,
    /// The action.
    pub action: OperatorAction,
}

impl Operators {
    /// Performs an action if the principal is permitted to. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`]; nothing has changed then, unless the store says that the outcome is unknown.
    pub async fn act(
        &self,
        who: &Principal,
        request: ActionRequest,
    ) -> Result<ActionOutcome, Denial> {
        let mut action = request.action;
        if let OperatorAction::Select(selection) = &mut action {
            selection.filter = within_reach(who, std::mem::take(&mut selection.filter));
        }
        Ok(submit(self, who, &request.id, request.why, &action).await??)
    }

    /// Checks that the principal may see the event of a disposition, and its compensating event.
    async fn check_visible(
        &self,
        who: &Principal,
        request: &DispositionRequest,
    ) -> Result<(), Denial> {
        self.seen(who, &request.event_id).await?;
        let Some(compensating) = &request.compensating_event else {
            return Ok(());
        };
        match self.seen(who, compensating).await {
            Err(Denial::Unknown) => Err(Refusal::NoCompensation.into()),
            other => other.map(drop),
        }
    }
}

#[async_trait]
impl Action for OperatorAction {
    type UseCases = Operators;
    type Refusal = Refusal;

    fn audited_as(&self, id: &CommandId) -> (String, String) {
        (self.name().to_string(), self.subject(id).into_owned())
    }

    async fn requirements(
        &self,
        operators: &Operators,
        who: &Principal,
    ) -> Result<Requirements, Denial> {
        // These actions report a limited role before a missing permission.
        if !is_in_reach(who, self) {
            return Err(Denial::Beyond);
        }

        Ok(match self {
            Self::Dispose(request) => {
                operators.check_visible(who, request).await?;
                let destructive = request.disposition.is_destructive();
                to_dispose(destructive).with_approval(ApprovalClass::reference_if(destructive))
            }
            Self::Resume(request) => {
                let destructive = request.how == Resume::Skip;
                to_dispose(destructive).with_approval(ApprovalClass::reference_if(destructive))
            }
            Self::Select(selection) => {
                may_read(who)?;
                to_dispose(selection.disposition.is_destructive())
            }
            Self::Bulk { bulk, step } => {
                let bulk = operators.bulk(who, bulk).await?;
                let starts = matches!(step, BulkStep::Apply | BulkStep::Resume);
                let other_than = bulk.approver.filter(|_| starts);
                to_dispose(bulk.disposition.is_destructive())
                    .with_approval(ApprovalClass::SecondOperator { other_than })
            }
            Self::Replay(request) => to_dispose(request.reprocess),
            Self::ReplayStep { replay, step } => {
                let replay = operators.view.replays(Some(replay), 1).await?.pop();
                let reprocesses = replay.as_ref().is_some_and(ReplayStatus::reprocesses);
                let other_than = replay.and_then(|replay| match step {
                    BulkStep::Approve => Some(replay.asked_by),
                    _ => replay.approver,
                });
                to_dispose(reprocesses).with_approval(ApprovalClass::SecondOperator { other_than })
            }
            Self::LegalHold { event_id, .. } => {
                operators.seen(who, event_id).await?;
                Requirements::of_permissions(&[Permission::Control])
            }
            Self::Pause { .. }
            | Self::Rebind { .. }
            | Self::Admission { .. }
            | Self::Epoch { .. } => Requirements::of_permissions(&[Permission::Control]),
        })
    }

    async fn call(
        &self,
        operators: &Operators,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Refusal>, Denial> {
        Ok(operators.store.perform(id, context, self).await?)
    }

    fn lacks_second_operator(refusal: &Refusal) -> bool {
        *refusal == Refusal::NoApproval
    }
}

/// The permissions to retry something or, if `destructive`, to discard or reprocess it.
fn to_dispose(destructive: bool) -> Requirements {
    let disposition = if destructive { Disposition::Skip } else { Disposition::Requeue };
    Requirements::of_permissions(Permission::of(disposition))
}

/// Whether the principal's destinations and tenants cover everything that the action affects.
fn is_in_reach(who: &Principal, action: &OperatorAction) -> bool {
    match action {
        // Events and bulk actions outside the roles are reported as not found, and a selection is
        // narrowed.
        OperatorAction::Dispose(_)
        | OperatorAction::LegalHold { .. }
        | OperatorAction::Select(_)
        | OperatorAction::Bulk { .. } => true,
        OperatorAction::Pause { pause: PauseTarget::Destination(destination), .. }
        | OperatorAction::Rebind { destination } => covers_destination(who, destination),
        _ => !who.is_limited(),
    }
}
