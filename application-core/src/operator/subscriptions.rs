//! Authorization of the operator views and actions for subscriptions.
//!
//! Invariant: a topic mixes tenants, so a principal limited to some tenants or destinations sees no
//! subscription.

use super::access::{authorize, may_read, may_read_all};
use super::action::{Action, Requirements, submit};
use super::{Denial, Justification, Operators, Principal};
use crate::operator::ports::{
    ActionContext, ActionOutcome, BulkStatus, DeliveryHistory, HeldRecord, LatestReceipt,
    PendingRetry, Refusal, RetryDetails, SubscriptionAction, SubscriptionAdmin, SubscriptionStatus,
};
use domain_core::identity::CommandId;
use domain_core::permission::Permission;
use serde_json::{Value, json};
use std::collections::BTreeMap;

impl Operators {
    /// Lists subscriptions with their state and lag.
    pub async fn subscriptions(
        &self,
        principal: &Principal,
    ) -> Result<Vec<SubscriptionStatus>, Denial> {
        may_read_all(principal)?;
        match self.subscriptions.as_deref() {
            Some(admin) => Ok(admin.statuses().await?),
            None => Ok(Vec::new()),
        }
    }

    /// How many records each subscription has filtered out, by its name and topic.
    pub async fn filtered_counts(
        &self,
        principal: &Principal,
    ) -> Result<BTreeMap<(String, String), u64>, Denial> {
        may_read_all(principal)?;
        match self.subscriptions.as_deref() {
            Some(admin) => Ok(admin.filtered_counts().await?),
            None => Ok(BTreeMap::new()),
        }
    }

    /// The last hour of each subscription's deliveries, by its name.
    pub async fn delivery_history(
        &self,
        principal: &Principal,
    ) -> Result<BTreeMap<String, DeliveryHistory>, Denial> {
        may_read_all(principal)?;
        match self.subscriptions.as_deref() {
            Some(admin) => Ok(admin.delivery_history().await?),
            None => Ok(BTreeMap::new()),
        }
    }

    /// Lists the consumers that only call `countersign.receive`.
    pub async fn receive_only_consumers(
        &self,
        principal: &Principal,
    ) -> Result<Vec<LatestReceipt>, Denial> {
        may_read_all(principal)?;
        match self.subscriptions.as_deref() {
            Some(admin) => Ok(admin.receive_only_consumers().await?),
            None => Ok(Vec::new()),
        }
    }

    /// Lists up to `limit` records in backoff.
    pub async fn pending_retries(
        &self,
        principal: &Principal,
        limit: u32,
    ) -> Result<Vec<PendingRetry>, Denial> {
        may_read_all(principal)?;
        match self.subscriptions.as_deref() {
            Some(admin) => Ok(admin.pending_retries(limit).await?),
            None => Ok(Vec::new()),
        }
    }

    /// The details of stored records, by record id. A limited principal gets none.
    pub async fn retry_details(
        &self,
        principal: &Principal,
        records: &[HeldRecord],
    ) -> Result<BTreeMap<String, RetryDetails>, Denial> {
        may_read(principal)?;
        match self.subscriptions.as_deref() {
            Some(admin) if !records.is_empty() && !principal.is_limited() => {
                let details = admin.retry_details(records).await?;
                Ok(records.iter().map(ToString::to_string).zip(details).collect())
            }
            _ => Ok(BTreeMap::new()),
        }
    }

    /// The filters of those bulk decisions that are about held records, by id.
    pub async fn hold_filters(
        &self,
        principal: &Principal,
        bulks: &[BulkStatus],
    ) -> Result<BTreeMap<String, Value>, Denial> {
        may_read(principal)?;
        let ids: Vec<_> = bulks.iter().map(|bulk| bulk.id.as_str()).collect();
        match self.subscriptions.as_deref() {
            Some(admin) if !principal.is_limited() => Ok(admin.hold_filters(&ids).await?),
            _ => Ok(BTreeMap::new()),
        }
    }

    /// Performs an action if the principal is permitted to. A denial is audited.
    pub async fn administer(
        &self,
        principal: &Principal,
        id: &CommandId,
        justification: Justification,
        action: &SubscriptionAction,
    ) -> Result<ActionOutcome, Denial> {
        Ok(submit(self, principal, id, justification, action.clone()).await??)
    }

    /// Returns a stored record's failed attempts. A response can quote the payload, so this needs
    /// the payload permission and is audited each time.
    ///
    /// # Errors
    /// [`Denial::Unknown`] if the record is not stored.
    pub async fn failed_attempts(
        &self,
        principal: &Principal,
        record: &HeldRecord,
        id: &CommandId,
        justification: Justification,
    ) -> Result<Vec<Value>, Denial> {
        const ACTION: &str = "read_failed_attempts";
        let subject = record.to_string();
        let allowed =
            authorize(principal, !principal.is_limited(), &[Permission::Read, Permission::Payload]);
        self.audit_denial(principal, ACTION, &subject, allowed).await?;
        let mut entry = justification.of(principal, Some(Permission::Payload)).entry(
            ACTION,
            &subject,
            &json!({}),
        );
        entry.command = Some(id.to_string());
        self.admin()?.failed_attempts(record, &entry).await?.ok_or(Denial::Unknown)
    }

    fn admin(&self) -> Result<&dyn SubscriptionAdmin, Denial> {
        self.subscriptions.as_deref().ok_or(Denial::Unknown)
    }
}

#[async_trait::async_trait]
impl Action for SubscriptionAction {
    type UseCases = Operators;
    type Refusal = Refusal;

    /// The audit entry's action and subject.
    fn audited_as(&self, id: &CommandId) -> (String, String) {
        (self.name().to_owned(), self.subject(id).to_owned())
    }

    async fn requirements(
        &self,
        _: &Operators,
        principal: &Principal,
    ) -> Result<Requirements, Denial> {
        use Permission::{Destroy, Dispose, Read};
        // Each of these actions needs a principal that covers all destinations and tenants.
        let needs = |permissions| Requirements::new(permissions, !principal.is_limited());
        Ok(match self {
            Self::Select(selection) if selection.disposition().is_destructive() => {
                needs(&[Read, Dispose, Destroy])
            }
            Self::Select(_) => needs(&[Read, Dispose]),
            Self::Replay(request, _) if request.reprocess => needs(&[Dispose, Destroy]),
            Self::Replay(..) => needs(&[Dispose]),
        })
    }

    async fn call(
        &self,
        operators: &Operators,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<ActionOutcome, Self::Refusal>, Denial> {
        let admin = operators.admin()?;
        Ok(admin.execute(id, context, self).await?)
    }
}
