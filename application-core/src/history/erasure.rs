//! Authorization of erasures.
//!
//! Invariant: an erasure spans all destinations, and all tenants unless it names one. A typed approval reference is
//! never recorded with it, because only an authenticated second operator can approve.

use crate::history::ports::erasure::{
    Erasure, ErasureOffset, ErasureRefusal, ErasureStepCommand, ErasureStore, ErasureSubject,
};
use crate::operator::ports::{ActionContext, ActionOutcome};
use crate::operator::queries::may_read;
use crate::operator::{Denial, Justification, Operators, Principal, Reach, authorize};
use domain_core::erasure::StepError;
use domain_core::identity::{AggregateId, CommandId, TenantScope};
use domain_core::permission::Permission;

const NEEDED: [Permission; 3] = [Permission::Read, Permission::Dispose, Permission::Destroy];

impl Operators {
    /// Requests an erasure. Nothing is deleted until it is approved and applied. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn request_erasure(
        &self,
        who: &Principal,
        id: &CommandId,
        why: Justification,
        subject: &ErasureSubject,
    ) -> Result<ActionOutcome, Denial> {
        let allowed = authorize(who, covers(who, subject.tenant()), &NEEDED);
        self.noted(who, ErasureSubject::ACTION, id.as_str(), allowed)
            .await?;
        Ok(self
            .erasure_store()?
            .request(id, &context(who, why), subject)
            .await??)
    }

    /// Approves, applies or cancels an erasure. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`]; inside, why the erasure does not allow the step.
    pub async fn step_erasure(
        &self,
        who: &Principal,
        id: &CommandId,
        why: Justification,
        request: &ErasureStepCommand,
    ) -> Result<Result<ActionOutcome, StepError>, Denial> {
        let visible = self.erasure(who, &request.erasure).await;
        let allowed = visible.and_then(|_| authorize(who, true, &NEEDED));
        self.noted(who, request.name(), request.erasure.as_str(), allowed)
            .await?;
        match self
            .erasure_store()?
            .step(id, &context(who, why), request)
            .await?
        {
            Ok(outcome) => Ok(Ok(outcome)),
            Err(ErasureRefusal::Step(error)) => Ok(Err(error)),
            Err(ErasureRefusal::Other(refusal)) => Err(refusal.into()),
        }
    }

    /// Those of the latest erasures, of one aggregate id or of any, that the principal may see.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn erasures(
        &self,
        who: &Principal,
        aggregate: Option<&AggregateId>,
    ) -> Result<Vec<Erasure>, Denial> {
        may_read(who)?;
        let Some(store) = self.store.erasure_store() else {
            return Ok(Vec::new());
        };
        let mut erasures = store.erasures(None, aggregate).await?;
        erasures.retain(|erasure| covers(who, erasure.tenant.as_ref()));
        Ok(erasures)
    }

    /// One erasure.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for one that the principal may not see.
    pub async fn erasure(&self, who: &Principal, id: &CommandId) -> Result<Erasure, Denial> {
        may_read(who)?;
        let erasure = self.erasure_store()?.erasures(Some(id), None).await?.pop();
        let erasure = erasure.filter(|erasure| covers(who, erasure.tenant.as_ref()));
        erasure.ok_or(Denial::Unknown)
    }

    /// A page of the topic records that an erasure could not delete.
    ///
    /// # Errors
    /// As [`Self::erasure`].
    pub async fn erasure_offsets(
        &self,
        who: &Principal,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<ErasureOffset>, Denial> {
        self.erasure(who, id).await?;
        Ok(self.erasure_store()?.offsets(id, after, limit).await?)
    }

    fn erasure_store(&self) -> Result<&dyn ErasureStore, Denial> {
        self.store.erasure_store().ok_or(Denial::Unknown)
    }
}

fn covers(who: &Principal, tenant: Option<&TenantScope>) -> bool {
    who.destinations == Reach::All && who.tenants.holds(tenant.map(std::slice::from_ref))
}

fn context(who: &Principal, why: Justification) -> ActionContext {
    let approval = None;
    Justification { approval, ..why }.of(who, Some(Permission::Destroy))
}
