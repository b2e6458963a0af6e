//! Authorizes erasures, which permanently delete selected events from the outbox, and the queries
//! about them.
//!
//! `submit` checks an `Action`'s requirements, and calls it at most once per idempotency key `id`.
//! A `Denial` is a failed authorization or lookup, and a refusal is the store's rejection. A
//! principal's `Reach` is the destinations or tenants that it may act on.
//!
//! Invariant: an erasure spans all destinations, and all tenants unless it names one. A typed
//! approval reference is never recorded with it, because only an authenticated second operator can
//! approve.

use super::History;
use crate::history::ports::erasure::{
    Erasure, ErasureOffset, ErasureRefusal, ErasureStepCommand, ErasureStore, ErasureSubject,
};
use crate::operator::access::{may_read, narrowed};
use crate::operator::action::{Action, Requirements, submit};
use crate::operator::approval::ApprovalClass;
use crate::operator::ports::{ActionContext, ActionOutcome, Refusal};
use crate::operator::{Denial, Justification, Principal, Reach};
use domain_core::erasure::{ErasureStep, StepError};
use domain_core::identity::{AggregateId, CommandId, TenantScope};
use domain_core::permission::Permission;

const REQUIRED_PERMISSIONS: &[Permission] =
    &[Permission::Read, Permission::Dispose, Permission::Destroy];

impl History {
    /// Requests an erasure. Nothing is deleted until it is approved and applied.
    /// A denial is audited.
    pub async fn request_erasure(
        &self,
        principal: &Principal,
        id: &CommandId,
        justification: Justification,
        subject: &ErasureSubject,
    ) -> Result<ActionOutcome, Denial> {
        Ok(submit(self, principal, id, without_approval(justification), subject.clone()).await??)
    }

    /// Approves, applies or cancels an erasure. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`]; inside, why the erasure does not allow the step.
    pub async fn step_erasure(
        &self,
        principal: &Principal,
        id: &CommandId,
        justification: Justification,
        request: &ErasureStepCommand,
    ) -> Result<Result<ActionOutcome, ErasureRefusal>, Denial> {
        submit(self, principal, id, without_approval(justification), request.clone()).await
    }

    /// The latest erasures, of one aggregate id or of any, that the principal may see.
    pub async fn erasures(
        &self,
        principal: &Principal,
        aggregate: Option<&AggregateId>,
    ) -> Result<Vec<Erasure>, Denial> {
        may_read(principal)?;
        let Some(store) = self.erasures.as_deref() else {
            return Ok(Vec::new());
        };
        let tenants = narrowed(&principal.tenants, None);
        let any_id = None;
        let mut erasures = store.erasures(any_id, aggregate, tenants.as_deref()).await?;
        erasures.retain(|erasure| covers(principal, erasure.tenant.as_ref()));
        Ok(erasures)
    }

    /// One erasure.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for one that the principal may not see.
    pub async fn erasure(&self, principal: &Principal, id: &CommandId) -> Result<Erasure, Denial> {
        may_read(principal)?;
        let (any_aggregate, any_tenant) = (None, None);
        let erasure =
            self.erasure_store()?.erasures(Some(id), any_aggregate, any_tenant).await?.pop();
        let erasure = erasure.filter(|erasure| covers(principal, erasure.tenant.as_ref()));
        erasure.ok_or(Denial::Unknown)
    }

    /// A page of the topic records that an erasure could not delete.
    ///
    /// # Errors
    /// As [`Self::erasure`].
    pub async fn erasure_offsets(
        &self,
        principal: &Principal,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<ErasureOffset>, Denial> {
        // Fails unless the principal may see the erasure.
        self.erasure(principal, id).await?;
        Ok(self.erasure_store()?.offsets(id, after, limit).await?)
    }

    fn erasure_store(&self) -> Result<&dyn ErasureStore, Denial> {
        self.erasures.as_deref().ok_or(Denial::Unknown)
    }
}

#[async_trait::async_trait]
impl Action for ErasureSubject {
    type UseCases = History;
    type Refusal = Refusal;

    /// The audit entry's action and subject.
    fn audited_as(&self, id: &CommandId) -> (String, String) {
        (Self::ACTION.to_owned(), id.to_string())
    }

    async fn requirements(
        &self,
        _: &History,
        principal: &Principal,
    ) -> Result<Requirements, Denial> {
        Ok(Requirements::new(REQUIRED_PERMISSIONS, covers(principal, self.tenant())))
    }

    async fn call(
        &self,
        history: &History,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial> {
        let erasures = history.erasures.as_deref().ok_or(Denial::Unknown)?;
        Ok(erasures.request(id, context, self).await?)
    }
}

#[async_trait::async_trait]
impl Action for ErasureStepCommand {
    type UseCases = History;
    type Refusal = ErasureRefusal;

    fn audited_as(&self, _: &CommandId) -> (String, String) {
        (self.name().to_owned(), self.erasure.to_string())
    }

    async fn requirements(
        &self,
        history: &History,
        principal: &Principal,
    ) -> Result<Requirements, Denial> {
        let erasure = history.erasure(principal, &self.erasure).await?;
        // Approving and applying each need a person other than the one who took the step before.
        let other_than = match self.step {
            ErasureStep::Approve => Some(erasure.requested_by),
            ErasureStep::Apply => erasure.approved_by,
            ErasureStep::Cancel => None,
        };
        Ok(Requirements::of_permissions(REQUIRED_PERMISSIONS)
            .with_approval(ApprovalClass::SecondOperator { other_than }))
    }

    async fn call(
        &self,
        history: &History,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial> {
        let erasures = history.erasures.as_deref().ok_or(Denial::Unknown)?;
        Ok(erasures.step(id, context, self).await?)
    }

    fn lacks_second_operator(refusal: &ErasureRefusal) -> bool {
        *refusal == ErasureRefusal::Step(StepError::SecondPerson)
    }
}

/// Whether the principal may act on every destination, and on this tenant or, for `None`, on all.
fn covers(principal: &Principal, tenant: Option<&TenantScope>) -> bool {
    principal.destinations == Reach::All
        && principal.tenants.holds(tenant.map(std::slice::from_ref))
}

fn without_approval(justification: Justification) -> Justification {
    let approval = None;
    Justification { approval, ..justification }
}
