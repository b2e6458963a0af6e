//! Authorization of topic verifications.
//!
//! Invariant: a topic mixes tenants, so a principal limited to some tenants neither starts nor sees a verification.

use crate::history::ports::verification::{
    Verification, VerificationItem, VerificationReports, VerificationRequest,
};
use crate::operator::ports::ActionOutcome;
use crate::operator::queries::may_read;
use crate::operator::{Denial, Justification, Operators, Principal, Reach, authorize};
use domain_core::identity::{CommandId, LogicalDestinationId};
use domain_core::permission::Permission;

impl Operators {
    /// Requests a verification, which a [`Verifier`](crate::history::reconcile::Verifier) then runs. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn request_verification(
        &self,
        who: &Principal,
        id: &CommandId,
        why: Justification,
        request: &VerificationRequest,
    ) -> Result<ActionOutcome, Denial> {
        let needed = [Permission::Read, Permission::Dispose];
        let allowed = authorize(who, covers(who, &request.destination), &needed);
        let subject = request.destination.as_str();
        self.noted(who, VerificationRequest::ACTION, subject, allowed)
            .await?;
        let context = why.of(who, Some(Permission::Dispose));
        Ok(self
            .verification_reports()?
            .request(id, &context, request)
            .await??)
    }

    /// Those of the latest verifications that the principal may see.
    ///
    /// # Errors
    /// [`Denial`].
    pub async fn verifications(&self, who: &Principal) -> Result<Vec<Verification>, Denial> {
        may_read(who)?;
        let Some(store) = self.store.verifications() else {
            return Ok(Vec::new());
        };
        let mut reports = store.reports(None).await?;
        reports.retain(|report| covers(who, &report.destination));
        Ok(reports)
    }

    /// One verification.
    ///
    /// # Errors
    /// [`Denial::Unknown`] also for one that the principal may not see.
    pub async fn verification(
        &self,
        who: &Principal,
        id: &CommandId,
    ) -> Result<Verification, Denial> {
        may_read(who)?;
        let report = self.verification_reports()?.reports(Some(id)).await?.pop();
        let report = report.filter(|report| covers(who, &report.destination));
        report.ok_or(Denial::Unknown)
    }

    /// A page of a verification's missing and different events.
    ///
    /// # Errors
    /// As [`Self::verification`].
    pub async fn verification_items(
        &self,
        who: &Principal,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<VerificationItem>, Denial> {
        self.verification(who, id).await?;
        Ok(self.verification_reports()?.items(id, after, limit).await?)
    }

    fn verification_reports(&self) -> Result<&dyn VerificationReports, Denial> {
        self.store.verifications().ok_or(Denial::Unknown)
    }
}

fn covers(who: &Principal, destination: &LogicalDestinationId) -> bool {
    who.tenants == Reach::All && who.destinations.covers(destination)
}
