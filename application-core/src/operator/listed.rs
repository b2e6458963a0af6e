//! Authorizes the preview of a destructive bulk action on events or held records that the operator
//! lists by id. Nothing changes until a second operator has approved it and it is applied.

use super::access::within_reach;
use super::action::{Action, Requirements};
use super::actions::Rejection;
use super::ports::listed::{ListedItems, ListedSelection};
use super::ports::{ActionContext, ActionOutcome};
use super::{Denial, Operators, Principal};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;

#[async_trait::async_trait]
impl Action for ListedSelection {
    type UseCases = Operators;
    type Refusal = Rejection;

    fn narrow(&mut self, principal: &Principal) {
        self.filter = within_reach(principal, std::mem::take(&mut self.filter));
    }

    /// The audit entry's action and subject.
    fn audited_as(&self, id: &CommandId) -> (String, String) {
        (Self::ACTION.to_owned(), id.to_string())
    }

    async fn requirements(
        &self,
        _: &Operators,
        principal: &Principal,
    ) -> Result<Requirements, Denial> {
        use Permission::{Destroy, Dispose, Read};
        // The filter limits events, but a topic's records mix destinations and tenants.
        let in_reach = matches!(self.items, ListedItems::Events(_)) || !principal.is_limited();
        Ok(Requirements::new(&[Read, Dispose, Destroy], in_reach))
    }

    async fn call(
        &self,
        operators: &Operators,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Rejection>, Denial> {
        Ok(operators.store.select_listed(id, context, self).await?)
    }
}
