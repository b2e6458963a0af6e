//! Authorizes and runs an `Invocation`: a validated request for one of the operator actions in
//! `actions/`. Each has a descriptor, which declares the permissions and the approval that it
//! needs.

use super::access::covers_destination;
use super::action::{Action, Requirements};
use super::actions::{ActionKind, Invocation, Rejection};
use super::approval::ApprovalClass;
use super::ports::{ActionContext, ActionOutcome};
use super::{Denial, Operators, Principal};
use domain_core::identity::{CommandId, LogicalDestinationId};

impl ActionKind {
    /// The descriptor's permissions and approval.
    /// `destination` is the action's subject, if that is a destination.
    pub(super) fn requirements(
        self,
        principal: &Principal,
        destination: Option<&LogicalDestinationId>,
    ) -> Requirements {
        let descriptor = self.descriptor();
        let in_reach = match destination {
            Some(destination) => covers_destination(principal, destination),
            None => !principal.is_limited(),
        };
        let approval = ApprovalClass::reference_if(descriptor.needs_approval);
        Requirements::new(descriptor.permissions, in_reach).with_approval(approval)
    }
}

#[async_trait::async_trait]
impl Action for Invocation {
    type UseCases = Operators;
    type Refusal = Rejection;

    fn audited_as(&self, _: &CommandId) -> (String, String) {
        let name = self.kind().descriptor().name;
        (name.to_owned(), self.subject().to_owned())
    }

    async fn requirements(
        &self,
        _: &Operators,
        principal: &Principal,
    ) -> Result<Requirements, Denial> {
        Ok(self.kind().requirements(principal, self.destination().as_ref()))
    }

    async fn call(
        &self,
        operators: &Operators,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial> {
        Ok(operators.store.invoke(id, context, self).await?)
    }
}
