//! The transactional half of the action pipeline: deduplicate, apply, audit. Stores implement their
//! operator ports with these functions; callers use [`Operators`](super::Operators). A request is
//! stored (admitted) as a command under its idempotency key, and the `Receipt` says whether it is
//! new, a duplicate or a conflict.
//!
//! Invariant: an action, its audit entry and its saved outcome commit together. A rejected or
//! repeated action leaves no trace, because the store rolls back unless [`should_commit`] is true.

mod bulk;

pub use bulk::advance_bulk;

use crate::operator::ports::{
    ActionContext, ActionOutcome, Applied, BulkTransaction, CommandTransaction, ControlTransaction,
    DeliveryStatus, DispositionRequest, EventTransaction, Fence, InboxTransaction, InvalidData,
    OperatorAction, Receipt, Refusal, StoredEvent,
};
use domain_core::authority::Authority;
use domain_core::command::Command;
use domain_core::failure::FailureClass;
use domain_core::identity::CommandId;
use domain_core::trouble::{Disposition, State};
use serde_json::Value;

/// A transaction that supports every operator action.
pub trait ActionTransaction:
    ControlTransaction + EventTransaction + InboxTransaction + BulkTransaction
{
}

impl<T: ControlTransaction + EventTransaction + InboxTransaction + BulkTransaction>
    ActionTransaction for T
{
}

/// The changes that an action makes in a transaction `T`.
#[doc(hidden)]
#[async_trait::async_trait]
pub trait Effect<T: CommandTransaction>: Sync {
    /// Why the action can be rejected.
    type Refusal: From<Refusal> + Send;

    /// Makes the changes and returns the outcome, a JSON object.
    /// After a refusal, the store rolls the changes back.
    async fn apply(
        &self,
        tx: &mut T,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<Value, Self::Refusal>, T::Error>;
}

#[async_trait::async_trait]
impl<T: ActionTransaction> Effect<T> for OperatorAction {
    type Refusal = Refusal;

    async fn apply(
        &self,
        tx: &mut T,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<Value, Refusal>, T::Error> {
        let applied = apply(tx, id, context, self).await?;
        Ok(applied.map(|outcome| outcome.unwrap_or_else(|| self.facts())))
    }
}

/// Applies and audits an action, or returns the saved outcome if `command` repeats an earlier one.
///
/// `receipt` is the result of the store's own lookup or admission of the command. With `None`, the
/// command is admitted after the action, so that the lock that serializes operator actions is taken
/// last.
///
/// # Errors
/// The store's error; inside, why the action was rejected.
#[doc(hidden)]
pub async fn apply_once<T: CommandTransaction, E: Effect<T>>(
    tx: &mut T,
    command: &Command,
    receipt: Option<Receipt>,
    context: &ActionContext,
    subject: &str,
    effect: &E,
) -> Result<Result<ActionOutcome, E::Refusal>, T::Error> {
    let applied = match receipt {
        None | Some(Receipt::Accepted(_)) => effect.apply(tx, &command.id, context).await?,
        // The key is in use, so `record` answers without this value.
        Some(_) => Ok(Value::Null),
    };
    record(tx, command, receipt, context, subject, applied).await
}

/// Applies and audits an [`OperatorAction`], or returns the saved outcome if `command` repeats an
/// earlier one.
///
/// `receipt` is the result of the store's own lookup or admission of the command, if it made one.
///
/// # Errors
/// The store's error; inside, why the action was rejected.
pub async fn perform<T: ActionTransaction>(
    tx: &mut T,
    command: &Command,
    receipt: Option<Receipt>,
    context: &ActionContext,
    action: &OperatorAction,
) -> Result<Result<ActionOutcome, Refusal>, T::Error> {
    let subject = action.subject(&command.id);
    apply_once(tx, command, receipt, context, &subject, action).await
}

/// The second half of [`perform`], for an action that the store has applied itself.
///
/// # Errors
/// As [`perform`].
pub async fn conclude<T: CommandTransaction>(
    tx: &mut T,
    command: &Command,
    receipt: Option<Receipt>,
    context: &ActionContext,
    subject: &str,
    applied: Result<Value, Refusal>,
) -> Result<Result<ActionOutcome, Refusal>, T::Error> {
    record(tx, command, receipt, context, subject, applied).await
}

/// Admits the command, audits the action and saves its outcome.
async fn record<T: CommandTransaction, R: From<Refusal>>(
    tx: &mut T,
    command: &Command,
    receipt: Option<Receipt>,
    context: &ActionContext,
    subject: &str,
    applied: Result<Value, R>,
) -> Result<Result<ActionOutcome, R>, T::Error> {
    let id = &command.id;
    // Check the key even after a rejection, which a concurrent duplicate that succeeded may have
    // caused.
    let receipt = match receipt {
        Some(receipt) => receipt,
        None => tx.admit(command).await?,
    };

    let outcome = match (receipt, applied) {
        (Receipt::Accepted(_), Ok(outcome)) => outcome,
        (Receipt::Accepted(_), Err(refusal)) => return Ok(Err(refusal)),
        (Receipt::Conflict, _) => return Ok(Err(Refusal::Conflict.into())),
        (Receipt::Duplicate(_), _) => {
            let missing = || InvalidData(format!("operator action {id} has no saved outcome"));
            let outcome = tx.saved_outcome(id).await?.ok_or_else(missing)?.data;
            return Ok(Ok(ActionOutcome { outcome, again: true }));
        }
        (Receipt::NoSession | Receipt::Full, _) => {
            let problem =
                "the row \"operators\" in table command_session is missing or at its capacity";
            return Err(InvalidData(problem.to_owned()).into());
        }
    };
    let mut entry = context.entry(command.name.as_str(), subject, &outcome);
    entry.command = Some(id.to_string());
    tx.audit(entry).await?;

    let outcome = outcome.to_string();
    tx.complete(command, &outcome).await?;
    Ok(Ok(ActionOutcome { outcome, again: false }))
}

/// Whether the transaction that produced `result` must be committed rather than rolled back.
pub fn should_commit(result: &Result<ActionOutcome, Refusal>) -> bool {
    result.as_ref().is_ok_and(|outcome| !outcome.again)
}

async fn apply<T: ActionTransaction>(
    tx: &mut T,
    id: &CommandId,
    context: &ActionContext,
    action: &OperatorAction,
) -> Result<Applied, T::Error> {
    use OperatorAction as Action;
    // Pausing a misspelled destination would otherwise succeed and pause nothing.
    if let Action::Rebind { destination }
    | Action::Fence { fence: Fence::Destination(destination), .. } = action
        && !tx.is_published(destination).await?
    {
        return Ok(Err(Refusal::NoDestination));
    }

    let approved = context.approval.is_some();
    let changed = |changed: bool| changed.then_some(None).ok_or(Refusal::Unchanged);

    Ok(match action {
        Action::Dispose(request) => dispose(tx, request, approved).await?,
        Action::Fence { fence, raised } => changed(tx.set_paused(fence, *raised).await?),
        Action::Admission { frozen, .. } => changed(tx.set_frozen(*frozen).await?),
        Action::Epoch { expected, authority, .. } => {
            switch_epoch(tx, *expected, *authority).await?
        }
        Action::Rebind { destination } => tx.rebind(destination).await?,
        Action::Select(selection) => bulk::select(tx, id, selection).await?,
        Action::Bulk { bulk, step } => bulk::step(tx, bulk, *step, context).await?,
        Action::LegalHold { event_id, held } => {
            let found = tx.set_legal_hold(event_id, *held).await?;
            found.map_or(Err(Refusal::NoEvent), changed)
        }
        Action::Resume(request) => tx.resume(request, approved).await?,
        Action::Replay(request) => tx.request_replay(id, request, context).await?,
        Action::ReplayStep { replay, step } => tx.step_replay(replay, *step, context).await?,
    })
}

async fn switch_epoch<T: ControlTransaction>(
    tx: &mut T,
    expected: i64,
    authority: Authority,
) -> Result<Applied, T::Error> {
    if tx.switch_epoch(expected, authority).await? {
        return Ok(Ok(None));
    }
    Ok(Err(match tx.epoch().await? {
        current if current.number == expected => Refusal::NotDrained,
        current => Refusal::Epoch(current),
    }))
}

async fn dispose<T: ActionTransaction>(
    tx: &mut T,
    request: &DispositionRequest,
    approved: bool,
) -> Result<Applied, T::Error> {
    let Some(event) = tx.lock_event(&request.event_id).await? else {
        return Ok(Err(Refusal::NoEvent));
    };

    let before = event.details.standing;
    if request.disposition == Disposition::Requeue
        && has_invalid_payload(&event)
        && !tx.has_editable_schemas().await?
    {
        return Ok(Err(Refusal::State(State::Hold)));
    }

    let after = match request.judge(approved, before, event.in_flight_until, event.horizon_passed) {
        Ok(after) => after,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let compensating = request.compensating_event.as_ref();
    if request.disposition == Disposition::Compensate
        && !tx.is_caused_by(compensating, &request.event_id).await?
    {
        return Ok(Err(Refusal::NoCompensation));
    }

    if !request.is_resend(before.state) {
        tx.set_status(&event, after).await?;
    } else if tx.epoch().await?.authority == Authority::PollingV2 {
        tx.resend(&event, after).await?;
    } else {
        return Ok(Err(Refusal::State(before.state)));
    }
    Ok(Ok(Some(disposition_outcome(tx, request, &event, after).await?)))
}

/// Builds the audited outcome, with enough to identify the event after retention has removed it.
/// The outcome is kept permanently, so it has no aggregate id.
async fn disposition_outcome<T: EventTransaction>(
    tx: &mut T,
    request: &DispositionRequest,
    event: &StoredEvent,
    after: DeliveryStatus,
) -> Result<Value, T::Error> {
    let details = &event.details;
    let mut outcome = request.outcome(details.standing, after, details.failure.as_ref());
    outcome["schemaSha256"] = tx.schema_hash(event).await?.into();
    outcome["contract"] = details.contract.0.as_str().into();
    outcome["version"] = details.contract.1.into();
    outcome["destination"] = details.destination.as_str().into();
    outcome["recordKey"] = details.key.as_str().into();
    Ok(outcome)
}

/// Whether the event is held because its payload failed validation.
fn has_invalid_payload(event: &StoredEvent) -> bool {
    let class = event.details.failure.as_ref().map(|failure| failure.class);
    (event.details.standing.state, class) == (State::Hold, Some(FailureClass::InvalidPayload))
}
