//! Authorizes the preview of a destructive bulk action on events or held records that the operator
//! lists by id. A *held record* is one that a consumer could not apply.
//!
//! `submit` checks an `Action`'s requirements, and calls it at most once per idempotency key `id`.
//! A principal's *reach* is the destinations and tenants that its roles cover.

use super::access::within_reach;
use super::action::{Action, Requirements, submit};
use super::actions::Rejection;
use super::ports::listed::{ListedItems, ListedSelection};
use super::ports::{ActionContext, ActionOutcome};
use super::{Denial, Justification, Operators, Principal};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;

impl Operators {
    /// Previews the bulk action `id`.
    /// Nothing changes until a second operator has approved it and it is applied.
    ///
    /// # Errors
    /// [`Denial`]; inside, why the selection was rejected.
    pub async fn select_listed(
        &self,
        principal: &Principal,
        id: &CommandId,
        justification: Justification,
        mut selection: ListedSelection,
    ) -> Result<Result<ActionOutcome, Rejection>, Denial> {
        selection.filter = within_reach(principal, selection.filter);
        submit(self, principal, id, justification, &selection).await
    }
}

#[async_trait::async_trait]
impl Action for ListedSelection {
    type UseCases = Operators;
    type Refusal = Rejection;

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
