//! Runs the actions that have a descriptor.

use super::access::covers_destination;
use super::action::{Action, Requirements};
use super::actions::{Invocation, Rejection};
use super::approval::ApprovalClass;
use super::ports::{ActionContext, ActionOutcome, OperatorStore};
use super::{Denial, Justification, Operators, Principal};
use domain_core::identity::CommandId;

impl Operators {
    /// Performs an action if the principal is permitted to. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`]; inside, why the action was rejected.
    #[doc(hidden)]
    pub async fn invoke(
        &self,
        who: &Principal,
        id: &CommandId,
        why: Justification,
        invocation: &Invocation,
    ) -> Result<Result<ActionOutcome, Rejection>, Denial> {
        self.submit(who, id, why, invocation).await
    }
}

#[async_trait::async_trait]
impl Action for Invocation {
    type Refusal = Rejection;

    fn audited_as(&self, _: &CommandId) -> (String, String) {
        let name = self.kind().descriptor().name;
        (name.to_owned(), self.subject().to_owned())
    }

    async fn requirements(&self, _: &Operators, who: &Principal) -> Result<Requirements, Denial> {
        let descriptor = self.kind().descriptor();
        let in_reach = match self.destination() {
            Some(destination) => covers_destination(who, &destination),
            None => !who.is_limited(),
        };
        let approval = ApprovalClass::reference_if(descriptor.needs_approval);
        Ok(Requirements::new(descriptor.permissions, in_reach).with_approval(approval))
    }

    async fn call(
        &self,
        store: &dyn OperatorStore,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial> {
        Ok(store.invoke(id, context, self).await?)
    }
}
