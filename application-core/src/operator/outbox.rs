//! Authorization of operator actions.

use super::queries::{may_read, within_reach};
use super::{Denial, Operators, Principal, Reach, authorize};
use crate::inbox::ports::ReplayStatus;
use crate::operator::ports::{ActionContext, ActionOutcome, Fence, OperatorAction, Refusal};
use domain_core::audit::AuditEntry;
use domain_core::identity::{ActReference, CommandId, ReasonCode, ReasonText};
use domain_core::inbox::Resume;
use domain_core::permission::Permission;
use domain_core::trouble::Disposition;

/// A request for an operator action. The authenticated principal is passed separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionRequest {
    /// The idempotency key: repeating the request returns the saved outcome and changes nothing.
    pub id: CommandId,
    /// The reason, for the audit log.
    pub why: Justification,
    /// The action.
    pub deed: OperatorAction,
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
    pub(crate) fn of(self, who: &Principal, allowed: Option<Permission>) -> ActionContext {
        ActionContext {
            operator: who.name.clone(),
            permission: allowed.map_or("", Permission::as_str),
            reason_code: self.reason_code,
            reason: self.reason,
            reference: self.reference,
            approval: self.approval,
        }
    }
}

impl Operators {
    /// Performs an action if the principal is permitted to. A denial is audited.
    ///
    /// # Errors
    /// [`Denial`]; nothing has changed then, unless the store says that the outcome is unknown.
    pub async fn act(
        &self,
        who: &Principal,
        mut request: ActionRequest,
    ) -> Result<ActionOutcome, Denial> {
        if let OperatorAction::Select(selection) = &mut request.deed {
            selection.filter = within_reach(who, std::mem::take(&mut selection.filter));
        }
        let needed = self.needed(who, &request.deed).await;
        let needed = needed.and_then(|needed| authorize(who, true, needed).map(|()| needed));
        let (name, subject) = (request.deed.name(), request.deed.subject(&request.id));
        let needed = self.noted(who, name.as_str(), &subject, needed).await?;
        let context = request.why.of(who, needed.last().copied());
        let outcome = self.store.perform(&request.id, &context, &request.deed);
        Ok(outcome.await??)
    }

    /// The permissions that an action needs, if the principal may see its subject. The audit log names the last.
    async fn needed(
        &self,
        who: &Principal,
        action: &OperatorAction,
    ) -> Result<&'static [Permission], Denial> {
        Ok(match action {
            OperatorAction::Dispose(request) => {
                self.seen(who, &request.event_id).await?;
                if let Some(compensating) = &request.compensating_event {
                    // An event that the principal may not see is reported as missing.
                    let seen = self.seen(who, compensating).await;
                    seen.map_err(|denial| match denial {
                        Denial::Unknown => Refusal::NoCompensation.into(),
                        other => other,
                    })?;
                }
                Permission::of(request.disposition)
            }
            OperatorAction::Resume(request) => {
                within(who, action)?;
                Permission::of(match request.how {
                    Resume::Retry => Disposition::Requeue,
                    Resume::Skip => Disposition::Skip,
                })
            }
            OperatorAction::Replay(request) => {
                within(who, action)?;
                Permission::of(match request.anew {
                    false => Disposition::Requeue,
                    true => Disposition::Skip,
                })
            }
            OperatorAction::ReplayStep { replay, .. } => {
                within(who, action)?;
                let found = self.view.replays(Some(replay), 1).await?;
                Permission::of(match found.iter().any(ReplayStatus::is_anew) {
                    false => Disposition::Requeue,
                    true => Disposition::Skip,
                })
            }
            OperatorAction::Select(selection) => {
                may_read(who)?;
                Permission::of(selection.disposition)
            }
            OperatorAction::Bulk { bulk, .. } => {
                Permission::of(self.bulk(who, bulk).await?.disposition)
            }
            OperatorAction::LegalHold { event_id, .. } => {
                self.seen(who, event_id).await?;
                &[Permission::Control]
            }
            OperatorAction::Fence { .. }
            | OperatorAction::Rebind { .. }
            | OperatorAction::Admission { .. }
            | OperatorAction::Epoch { .. } => {
                within(who, action)?;
                &[Permission::Control]
            }
        })
    }

    /// Returns the result of an authorization, after auditing it if it is a denial.
    pub(crate) async fn noted<T>(
        &self,
        who: &Principal,
        act: &str,
        subject: &str,
        tried: Result<T, Denial>,
    ) -> Result<T, Denial> {
        if let Err(denial) = &tried
            && !matches!(denial, Denial::Store(_))
        {
            let note = AuditEntry {
                operator: who.name.to_string(),
                act: "denied".to_owned(),
                subject: subject.to_owned(),
                // Neither text needs escaping.
                details: format!(r#"{{"act":"{act}","why":"{}"}}"#, denial.audit_reason()),
                ..AuditEntry::default()
            };
            self.store.note(&note).await?;
        }
        tried
    }
}

/// Checks that the principal's destinations and tenants cover everything that the action affects.
fn within(who: &Principal, action: &OperatorAction) -> Result<(), Denial> {
    let inside = match action {
        OperatorAction::Fence {
            fence: Fence::Destination(destination),
            ..
        }
        | OperatorAction::Rebind { destination } => {
            who.tenants == Reach::All && who.destinations.covers(destination)
        }
        _ => !who.is_limited(),
    };
    inside.then_some(()).ok_or(Denial::Beyond)
}
