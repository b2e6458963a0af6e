//! Permissions and approvals of the actions on events, the outbox, held records, bulk actions and
//! replays.
//!
//! A destructive action needs a ticket reference or, for many items, a second operator's approval.
//!
//! `seen` reads an event, and fails with `Denial::Unknown` if the principal may not see it.
//! `SecondOperator`'s `other_than` names the operator whom the principal must not be.

use super::access::{covers_destination, may_read, require, within_reach};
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
        principal: &Principal,
        request: ActionRequest,
    ) -> Result<ActionOutcome, Denial> {
        Ok(submit(self, principal, &request.id, request.why, request.action).await??)
    }

    /// Checks that the event of a disposition, and its compensating event, are within the
    /// principal's reach. The permission to dispose is enough to learn that they exist.
    async fn check_visible(
        &self,
        principal: &Principal,
        request: &DispositionRequest,
    ) -> Result<(), Denial> {
        if !principal.may(Permission::Read) {
            require(principal, &[Permission::Dispose])?;
        }

        self.event_in_reach(principal, &request.event_id).await?;
        let Some(compensating) = &request.compensating_event else {
            return Ok(());
        };
        match self.event_in_reach(principal, compensating).await {
            Err(Denial::Unknown) => Err(Refusal::NoCompensation.into()),
            other => other.map(drop),
        }
    }
}

#[async_trait]
impl Action for OperatorAction {
    type UseCases = Operators;
    type Refusal = Refusal;

    fn narrow(&mut self, principal: &Principal) {
        if let Self::Select(selection) = self {
            selection.filter = within_reach(principal, std::mem::take(&mut selection.filter));
        }
    }

    fn audited_as(&self, id: &CommandId) -> (String, String) {
        (self.name().to_string(), self.subject(id).into_owned())
    }

    async fn requirements(
        &self,
        operators: &Operators,
        principal: &Principal,
    ) -> Result<Requirements, Denial> {
        // These actions report a limited role before a missing permission.
        if !is_in_reach(principal, self) {
            return Err(Denial::Beyond);
        }

        Ok(match self {
            Self::Dispose(request) => {
                operators.check_visible(principal, request).await?;
                let destructive = request.disposition.is_destructive();
                disposition_permissions(destructive)
                    .with_approval(ApprovalClass::reference_if(destructive))
            }
            // Retries or skips a record that a consumer holds.
            Self::Resume(request) => {
                let destructive = request.how == Resume::Skip;
                disposition_permissions(destructive)
                    .with_approval(ApprovalClass::reference_if(destructive))
            }
            // Previews a bulk action, which is approved later.
            Self::Select(selection) => {
                may_read(principal)?;
                disposition_permissions(selection.disposition.is_destructive())
            }
            Self::Bulk { bulk, step } => {
                let bulk = operators.bulk(principal, bulk).await?;
                let starts = matches!(step, BulkStep::Apply | BulkStep::Resume);
                let other_than = bulk.approver.filter(|_| starts);
                disposition_permissions(bulk.disposition.is_destructive())
                    .with_approval(ApprovalClass::SecondOperator { other_than })
            }
            Self::Replay(request) => disposition_permissions(request.reprocess),
            Self::ReplayStep { replay, step } => {
                let limit = 1;
                let replay = operators.view.replays(Some(replay), limit).await?.pop();
                let reprocesses = replay.as_ref().is_some_and(ReplayStatus::reprocesses);
                // The approver must not be the requester, and the starter must not be the approver.
                let other_than = replay.and_then(|replay| match step {
                    BulkStep::Approve => Some(replay.asked_by),
                    _ => replay.approver,
                });
                disposition_permissions(reprocesses)
                    .with_approval(ApprovalClass::SecondOperator { other_than })
            }
            Self::LegalHold { event_id, .. } => {
                operators.seen(principal, event_id).await?;
                Requirements::of_permissions(&[Permission::Control])
            }
            // These control the outbox: they pause delivery, move pending events to the current
            // partitions, freeze appends, and switch the publisher.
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
fn disposition_permissions(destructive: bool) -> Requirements {
    let disposition = if destructive { Disposition::Skip } else { Disposition::Requeue };
    Requirements::of_permissions(Permission::of(disposition))
}

/// Whether the principal's destinations and tenants cover everything that the action affects.
fn is_in_reach(principal: &Principal, action: &OperatorAction) -> bool {
    match action {
        // Events and bulk actions outside the roles are reported as not found, and a selection is
        // narrowed.
        OperatorAction::Dispose(_)
        | OperatorAction::LegalHold { .. }
        | OperatorAction::Select(_)
        | OperatorAction::Bulk { .. } => true,
        OperatorAction::Pause { pause: PauseTarget::Destination(destination), .. }
        | OperatorAction::Rebind { destination } => covers_destination(principal, destination),
        _ => !principal.is_limited(),
    }
}
