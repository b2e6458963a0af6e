//! Authorizes requesting and reading verifications, which compare a topic with the events recorded
//! as delivered to it.
//!
//! `submit` checks an `Action`'s requirements, and calls it at most once per idempotency key `id`.
//! A `Denial` is a failed authorization or lookup, and a `Refusal` is the store's rejection.
//!
//! Invariant: a topic mixes tenants, so a principal limited to some tenants neither starts nor sees
//! a verification.

use super::History;
use crate::history::ports::verification::{
    Verification, VerificationItem, VerificationReports, VerificationRequest,
};
use crate::operator::access::{covers_destination, may_read, narrowed};
use crate::operator::action::{Action, Requirements, submit};
use crate::operator::ports::{ActionContext, ActionOutcome, Refusal};
use crate::operator::{Denial, Justification, Principal};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;

impl History {
    /// Requests a verification, which a [`Verifier`](crate::history::reconcile::Verifier) then
    /// runs. A denial is audited.
    pub async fn request_verification(
        &self,
        principal: &Principal,
        id: &CommandId,
        justification: Justification,
        request: &VerificationRequest,
    ) -> Result<ActionOutcome, Denial> {
        Ok(submit(self, principal, id, justification, request.clone()).await??)
    }

    /// The latest verifications that the principal may see.
    pub async fn verifications(&self, principal: &Principal) -> Result<Vec<Verification>, Denial> {
        may_read(principal)?;
        let Some(store) = self.verifications.as_deref() else {
            return Ok(Vec::new());
        };
        let (any_id, any_destination) = (None, None);
        let destinations = narrowed(&principal.destinations, any_destination);
        let mut reports = store.reports(any_id, destinations.as_deref()).await?;
        reports.retain(|report| covers_destination(principal, &report.destination));
        Ok(reports)
    }

    /// One verification.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for one that the principal may not see.
    pub async fn verification(
        &self,
        principal: &Principal,
        id: &CommandId,
    ) -> Result<Verification, Denial> {
        may_read(principal)?;
        let report = self.verification_reports()?.reports(Some(id), None).await?.pop();
        let report = report.filter(|report| covers_destination(principal, &report.destination));
        report.ok_or(Denial::Unknown)
    }

    /// A page of a verification's missing and different events.
    ///
    /// # Errors
    /// As [`Self::verification`].
    pub async fn verification_items(
        &self,
        principal: &Principal,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<VerificationItem>, Denial> {
        // Fails unless the principal may see the verification.
        self.verification(principal, id).await?;
        Ok(self.verification_reports()?.items(id, after, limit).await?)
    }

    fn verification_reports(&self) -> Result<&dyn VerificationReports, Denial> {
        self.verifications.as_deref().ok_or(Denial::Unknown)
    }
}

#[async_trait::async_trait]
impl Action for VerificationRequest {
    type UseCases = History;
    type Refusal = Refusal;

    /// The audit entry's action and subject.
    fn audited_as(&self, _: &CommandId) -> (String, String) {
        (Self::ACTION.to_owned(), self.destination.to_string())
    }

    async fn requirements(
        &self,
        _: &History,
        principal: &Principal,
    ) -> Result<Requirements, Denial> {
        let in_reach = covers_destination(principal, &self.destination);
        Ok(Requirements::new(&[Permission::Read, Permission::Dispose], in_reach))
    }

    async fn call(
        &self,
        history: &History,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial> {
        let reports = history.verifications.as_deref().ok_or(Denial::Unknown)?;
        Ok(reports.request(id, context, self).await?)
    }
}
