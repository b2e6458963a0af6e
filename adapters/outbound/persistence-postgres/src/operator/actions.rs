//! Dispatches each kind of operator action (`ActionKind`) to the function that applies it in the
//! open transaction.

use super::{
    compensation, copies, pauses, retired_contracts, retirement, retries, scheduled, subscriptions,
};
use crate::errors::Result;
use crate::history::reconciliation;
use crate::store::Tx;
use application_core::operator::actions::{ActionKind, Invocation, Rejection};
use application_core::operator::execute::Effect;
use application_core::operator::ports::ActionContext;
use domain_core::identity::CommandId;
use serde_json::Value;

#[async_trait::async_trait]
impl Effect<Tx> for Invocation {
    type Refusal = Rejection;

    async fn apply(
        &self,
        tx: &mut Tx,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<Value, Rejection>> {
        Ok(match self.kind() {
            ActionKind::ResetSubscription => {
                subscriptions::reset(tx, self.subject()).await?.map_err(Into::into)
            }
            ActionKind::AcceptCluster => crate::relay::clusters::accept(tx, self).await?,
            ActionKind::ForceHandover => {
                subscriptions::force_handover(tx, self.subject()).await?.map_err(Into::into)
            }
            ActionKind::RepairMissingEvents => {
                reconciliation::repair(tx, id, context, self).await?
            }
            ActionKind::AcknowledgeDiscrepancies => reconciliation::acknowledge(tx, self).await?,
            ActionKind::RetireSubscription => retirement::retire(tx, self).await?,
            ActionKind::CompensateBulk => compensation::preview(tx, id, context, self).await?,
            ActionKind::RetryNow => retries::retry_now(tx, self).await?,
            ActionKind::HoldRecord => retries::hold(tx, self.subject()).await?,
            ActionKind::PauseSubscription => pauses::set(tx, self.subject(), true).await?,
            ActionKind::UnpauseSubscription => pauses::set(tx, self.subject(), false).await?,
            ActionKind::CancelScheduled => scheduled::cancel(tx, self.subject()).await?,
            ActionKind::SendScheduledNow => scheduled::send_now(tx, self.subject()).await?,
            ActionKind::RestoreScheduled => scheduled::restore(tx).await?,
            ActionKind::RetireContract => {
                retired_contracts::set(tx, self, Some(context.reason.as_str())).await?
            }
            ActionKind::UnretireContract => retired_contracts::set(tx, self, None).await?,
            ActionKind::ClaimOutbox => copies::claim(tx, self).await?,
            ActionKind::DetachOutbox => copies::detach(tx, self).await?,
        })
    }
}
