//! Previews, approves and runs bulk actions.
//!
//! In the nested results, the outer error is the store's, and the inner one rejects the request. A
//! successful `Applied` has the outcome as JSON, or `None` if that is just the action's arguments.
//!
//! Invariant: a batch commits with its progress and one audit entry per changed item, so work
//! resumes after a crash with the next item.

use super::{ActionTransaction, dispose, disposition_outcome, has_invalid_payload, to_port};
use crate::operator::actions::Rejection;
use crate::operator::ports::{
    ActionContext, Applied, BulkItem, BulkProgress, BulkTransaction, DeliveryStatus,
    DispositionRequest, FUTILE_REQUEUE, OperatorAction, Refusal, RunningBulk, Selection,
};
use domain_core::audit::AuditEntry;
use domain_core::bulk::BulkStep;
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use domain_core::identity::CommandId;
use serde_json::Value;

/// Processes up to `limit` items of one running bulk action, and returns how many.
/// The store then commits.
///
/// # Errors
/// The store's error.
pub async fn advance_bulk<T: ActionTransaction>(tx: &mut T, limit: u32) -> Result<u32, T::Error> {
    let Some(bulk) = tx.next_bulk().await? else {
        return Ok(0);
    };

    // The rate limit, or a pause after the first (canary) items, may allow fewer than `limit`.
    let allowed = bulk.pace.part(limit);
    if allowed == 0 {
        return Ok(0);
    }

    let items = tx.next_items(&bulk, allowed).await?;
    let count = items.len();
    // `done_to` is the position of the last processed item, after which the next call continues.
    let mut progress = BulkProgress {
        state: bulk.pace.after(allowed, count as u64),
        done_to: items.last().map_or(bulk.done_to, |(position, _)| *position),
        applied: 0,
        conflicted: 0,
        failed: 0,
    };

    for (position, item) in items {
        let Err(refusal) = apply_item(tx, &bulk, item).await? else {
            progress.applied += 1;
            continue;
        };

        // An item that has changed since the preview is a conflict.
        if let Rejection::Refused(refusal) = &refusal
            && (refusal.is_conflict()
                || matches!(refusal, Refusal::NotHeld | Refusal::HeldAgain(_)))
        {
            progress.conflicted += 1;
        } else {
            progress.failed += 1;
        }

        if !bulk.of_held_records {
            tx.save_refusal(&bulk.id, position, refusal.to_string()).await?;
        }
    }

    tx.save_progress(&bulk.id, &progress).await?;
    Ok(u32::try_from(count).unwrap_or(u32::MAX))
}

/// Previews a bulk action: stores the matching events under `id`, and returns their counts.
pub(super) async fn select<T: BulkTransaction>(
    tx: &mut T,
    id: &CommandId,
    selection: &Selection,
) -> Result<Applied, T::Error> {
    // Compensation needs a contract version, so it has its own action, `bulk compensate`.
    if selection.disposition == Disposition::Compensate {
        return Ok(Err(Refusal::NoCompensation));
    }
    // A requeue sends the same bytes, so it is futile unless the schema can change.
    if (selection.disposition, selection.filter.class)
        == (Disposition::Requeue, Some(FailureClass::InvalidPayload))
        && !tx.has_editable_schemas().await?
    {
        // This refusal stands for a futile requeue, which `apply_item` explains too.
        return Ok(Err(Refusal::State(State::Hold)));
    }

    Ok(match tx.create_bulk(id, selection).await? {
        // A concurrent request has used this id.
        // The idempotency check that follows reports a duplicate or a conflict.
        None => Ok(None),
        Some(counts) if counts.matched == 0 => Err(Refusal::NoEvent),
        Some(counts) => Ok(Some(selection.outcome(id, counts))),
    })
}

/// Approves, starts, pauses, resumes or cancels a bulk action. A republish, which sends delivered
/// events again, has its own approval rule.
pub(super) async fn step<T: BulkTransaction>(
    tx: &mut T,
    id: &CommandId,
    step: BulkStep,
    context: &ActionContext,
) -> Result<Applied, T::Error> {
    let Some(mut bulk) = tx.lock_bulk(id).await? else {
        // The refusal carries the bulk action's state, and an unknown one has none.
        return Ok(Err(Refusal::Bulk(None)));
    };

    let republish = tx.republish_approval(id).await?;
    let starter = republish
        .as_ref()
        .and_then(|republish| republish.started_by.as_deref())
        .unwrap_or(context.operator.as_str());
    // An approval does not count if the approver may be the starter under another name.
    if let Some(approver) = &bulk.approver
        && tx.may_share_identity(starter, approver).await?
    {
        bulk.approver = None;
    }

    // Both rules give the state after the step, or refuse the step.
    let after = match republish {
        Some(approval) => approval.after(step, &bulk, &context.operator),
        None => context.after(step, bulk.state, bulk.disposition, bulk.approver.as_deref()),
    };
    match after {
        Ok(state) => tx.save_step(id, step, state, context).await?,
        Err(refusal) => return Ok(Err(refusal)),
    }
    Ok(Ok(None))
}

/// Applies one item, and audits it in the name of the operator who started the bulk action.
async fn apply_item<T: ActionTransaction>(
    tx: &mut T,
    bulk: &RunningBulk,
    item: BulkItem,
) -> Result<Result<(), Rejection>, T::Error> {
    let approved = bulk.audit.approval.is_some();
    let (applied, action) = match item {
        BulkItem::Event(request) if request.disposition == Disposition::Compensate => {
            let applied = compensate_event(tx, &bulk.id, request.clone()).await?;
            (applied.map(Some), OperatorAction::Dispose(request))
        }
        BulkItem::Event(request) => {
            let applied = to_port(dispose(tx, &request, approved).await)?;
            let explain = |refusal| match (request.disposition, refusal) {
                (Disposition::Requeue, Refusal::State(State::Hold)) => {
                    Rejection::NotAllowed(FUTILE_REQUEUE.to_owned())
                }
                (_, refusal) => refusal.into(),
            };
            (applied.map_err(explain), OperatorAction::Dispose(request))
        }
        BulkItem::HeldRecord(request) => {
            // To resume a held record is to retry or skip it.
            let applied = tx.resume(&request, approved).await?;
            (applied.map_err(Into::into), OperatorAction::Resume(request))
        }
        BulkItem::Deleted => return Ok(Err(Refusal::NoEvent.into())),
    };

    let outcome = match applied {
        Ok(outcome) => outcome.unwrap_or_default(),
        Err(refusal) => return Ok(Err(refusal)),
    };

    let subject = action.subject(&bulk.id);
    let entry = AuditEntry {
        command: Some(bulk.id.to_string()),
        act: action.name().to_string(),
        subject: outcome["eventId"].as_str().unwrap_or(&subject).to_owned(),
        details: outcome.to_string(),
        ..bulk.audit.clone()
    };
    tx.audit(entry).await.map(Ok)
}

/// Compensates an event that the preview found invalid or expired.
/// If it was pending then, it may have failed since.
async fn compensate_event<T: ActionTransaction>(
    tx: &mut T,
    bulk: &CommandId,
    mut request: DispositionRequest,
) -> Result<Result<Value, Rejection>, T::Error> {
    let Some(event) = tx.lock_event(&request.event_id).await? else {
        return Ok(Err(Refusal::NoEvent.into()));
    };

    let before = event.details.delivery;
    let still_pending = (before.state, before.generation) == (State::Ready, request.generation);
    let class = event.details.failure.as_ref().map(|failure| failure.class);
    let expired = (before.state, class) == (State::Exhausted, Some(FailureClass::TooOld));
    if !still_pending && !expired && !has_invalid_payload(&event) {
        return Ok(Err(Refusal::Changed(before).into()));
    }

    request.compensating_event = match tx.replace_event(bulk, &event).await? {
        Ok(replacement) => Some(replacement),
        Err(rejection) => return Ok(Err(rejection)),
    };

    let after =
        DeliveryStatus { row_version: before.row_version + 1, state: State::Compensated, ..before };
    let mut outcome = disposition_outcome(tx, &request, &event, after).await?;

    // The replacement has taken over the position.
    outcome["position"] = event.details.position.into();
    outcome["appendedAtMicros"] = event.details.created_at.epoch_micros().into();
    Ok(Ok(outcome))
}
