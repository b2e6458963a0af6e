//! The pipeline of every operator action: authorize, check approval, deduplicate, apply, audit.
//!
//! [`submit`] takes the first two steps. The store takes the others in one transaction,
//! by calling [`apply_once`](super::execute::apply_once).
//!
//! A *principal* is an authenticated operator. Under the *two-person rule*, one operator approves a
//! destructive action and a different one starts it.
//!
//! Invariant: a denied request and a refused self-approval are audited and change nothing else.

use super::access::authorize;
use super::approval::ApprovalClass;
use super::ports::{ActionContext, ActionOutcome, Refusal};
use super::{Denial, Operators, Principal};
use crate::audit::{denial_entry, self_approval_entry};
use async_trait::async_trait;
use domain_core::identity::{ActReference, CommandId, ReasonCode, ReasonText};
use domain_core::permission::Permission;

/// The parts of the pipeline that differ between actions.
#[async_trait]
pub trait Action: Sync {
    /// The use cases that hold its ports.
    type UseCases: AsRef<Operators> + Sync;
    /// Why the store rejects it.
    type Refusal: From<Refusal> + Send;

    /// Narrows a selection to the principal's destinations and tenants.
    fn narrow(&mut self, _: &Principal) {}

    /// Its name and its subject in the audit log.
    fn audited_as(&self, id: &CommandId) -> (String, String);

    /// The required permissions and approval.
    /// An action that reads its subject for this fails if the principal may not see it.
    async fn requirements(
        &self,
        use_cases: &Self::UseCases,
        principal: &Principal,
    ) -> Result<Requirements, Denial>;

    /// Its store call.
    async fn call(
        &self,
        use_cases: &Self::UseCases,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial>;

    /// Whether a refusal is due to the two-person rule.
    /// Only [`ApprovalClass::SecondOperator`] needs this.
    fn lacks_second_operator(_: &Self::Refusal) -> bool {
        false
    }
}

/// The permissions and approval that one request needs.
pub struct Requirements {
    /// The permissions. The audit log names the last.
    pub(crate) permissions: &'static [Permission],
    /// Whether the principal's destinations and tenants cover everything that the action affects.
    pub(crate) in_reach: bool,
    pub(crate) approval: ApprovalClass,
}

impl Requirements {
    /// For an action that needs no approval, and whose destinations and tenants are checked
    /// elsewhere or do not matter.
    pub(crate) fn of_permissions(permissions: &'static [Permission]) -> Self {
        Self { permissions, in_reach: true, approval: ApprovalClass::NotNeeded }
    }

    /// For an action that needs no approval.
    pub(crate) fn new(permissions: &'static [Permission], in_reach: bool) -> Self {
        Self { permissions, in_reach, approval: ApprovalClass::NotNeeded }
    }

    pub(crate) fn with_approval(self, approval: ApprovalClass) -> Self {
        Self { approval, ..self }
    }
}

/// The reason for a request, for the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Justification {
    /// The deployment's code for the reason.
    pub reason_code: ReasonCode,
    /// The reason as free text.
    pub reason: ReasonText,
    /// The incident or change it belongs to.
    pub reference: ActReference,
    /// The approval reference that a destructive action needs.
    pub approval: Option<ActReference>,
}

impl Justification {
    /// Adds the principal and the permission that allowed the request.
    pub(super) fn of(self, principal: &Principal, allowed: Option<Permission>) -> ActionContext {
        ActionContext {
            operator: principal.name.clone(),
            permission: allowed.map_or("", Permission::as_str),
            reason_code: self.reason_code,
            reason: self.reason,
            reference: self.reference,
            approval: self.approval,
        }
    }
}

/// Runs an action if the principal is permitted to, at most once per idempotency key `id`.
///
/// # Errors
/// [`Denial`], which is audited; inside, why the action was rejected.
pub async fn submit<A: Action>(
    use_cases: &A::UseCases,
    principal: &Principal,
    id: &CommandId,
    justification: Justification,
    mut action: A,
) -> Result<Result<ActionOutcome, A::Refusal>, Denial> {
    action.narrow(principal);
    let operators = use_cases.as_ref();
    let (name, subject) = action.audited_as(id);
    let authorized = action.requirements(use_cases, principal).await.and_then(|required| {
        authorize(principal, required.in_reach, required.permissions).map(|()| required)
    });
    let required = operators.audit_denial(principal, &name, &subject, authorized).await?;
    if required.approval == ApprovalClass::Reference && justification.approval.is_none() {
        return Ok(Err(Refusal::NoApproval.into()));
    }

    let context = justification.of(principal, required.permissions.last().copied());
    let result = action.call(use_cases, id, &context).await?;

    // Audit the refusal only if this person also took the earlier step, under any of their names.
    if result.as_ref().is_err_and(A::lacks_second_operator)
        && let ApprovalClass::SecondOperator { other_than: Some(earlier) } = &required.approval
        && (principal.name.is_person(earlier)
            || operators.store.share_identity(principal.name.as_str(), earlier).await?)
    {
        let entry = self_approval_entry(&principal.name, &name, &subject, earlier);
        operators.store.note(&entry).await?;
    }
    Ok(result)
}

impl Operators {
    /// Returns the result of an authorization, after auditing it if it is a denial.
    pub(super) async fn audit_denial<T>(
        &self,
        principal: &Principal,
        action: &str,
        subject: &str,
        authorized: Result<T, Denial>,
    ) -> Result<T, Denial> {
        if let Err(denial) = &authorized
            && !matches!(denial, Denial::Store(_))
        {
            let entry = denial_entry(&principal.name, action, subject, &denial.audit_reason());
            self.store.note(&entry).await?;
        }
        authorized
    }
}
