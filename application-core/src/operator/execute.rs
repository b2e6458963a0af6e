//! The transactional half of the action pipeline: deduplicate, apply, audit. Stores implement their
//! operator ports with [`apply_once`]; callers use [`submit`](super::submit). A request is stored
//! (admitted) as a command under its idempotency key, and the `Receipt` says whether it is new, a
//! duplicate or a conflict.
//!
//! Invariant: an action, its audit entry and its saved outcome commit together. A rejected or
//! repeated action leaves no trace, because the store rolls back unless [`should_commit`] is true.

mod bulk;

pub use bulk::advance_bulk;

use self::NotApplied::StoreFailed;
use crate::operator::ports::{
    ActionContext, ActionOutcome, Applied, BulkTransaction, CommandTransaction, ControlTransaction,
    DeliveryStatus, DispositionRequest, EventTransaction, InboxTransaction, InvalidData,
    OperatorAction, PauseTarget, Refusal, StoredEvent,
};
use domain_core::authority::Authority;
use domain_core::command::{Command, Receipt};
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use domain_core::identity::CommandId;
use serde_json::Value;
use std::time::Duration;

/// A transaction that supports every operator action.
pub trait ActionTransaction:
    ControlTransaction + EventTransaction + InboxTransaction + BulkTransaction
{
}

impl<T: ControlTransaction + EventTransaction + InboxTransaction + BulkTransaction>
    ActionTransaction for T
{
}

/// Why an [`OperatorAction`] made no change.
enum NotApplied<E> {
    Refused(Refusal),
    StoreFailed(E),
}

impl<E> From<Refusal> for NotApplied<E> {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The outcome that is saved and audited for an applied [`OperatorAction`].
enum Report {
    /// It has nothing to report but its own arguments.
    Arguments,
    Outcome(Value),
}

type Changed<T> = Result<Report, NotApplied<<T as CommandTransaction>::Error>>;

/// The changes that an action makes in a transaction `T`.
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

    /// If the action must first wait for the open transactions that have appended, its time limit.
    fn append_wait(&self) -> Option<Duration> {
        None
    }

    /// Makes the checks that read a payload, which a store allows only after the audit entry.
    async fn check_audited(&self, _tx: &mut T) -> Result<Result<(), Self::Refusal>, T::Error> {
        Ok(Ok(()))
    }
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
        let applied = to_port(make_changes(tx, id, context, self).await)?;
        Ok(applied.map(|outcome| outcome.unwrap_or_else(|| self.facts())))
    }

    fn append_wait(&self) -> Option<Duration> {
        match self {
            Self::Admission { wait, .. } | Self::Epoch { wait, .. } => Some(*wait),
            _ => None,
        }
    }

    /// A compensation replaces a failed event with another, which must be valid.
    async fn check_audited(&self, tx: &mut T) -> Result<Result<(), Refusal>, T::Error> {
        if let Self::Dispose(request) = self
            && request.disposition == Disposition::Compensate
            && let Some(compensating) = &request.compensating_event
            && !tx.has_valid_payload(compensating).await?
        {
            return Ok(Err(Refusal::NoCompensation));
        }
        Ok(Ok(()))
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
pub async fn apply_once<T: CommandTransaction, E: Effect<T>>(
    tx: &mut T,
    command: &Command,
    receipt: Option<Receipt>,
    context: &ActionContext,
    subject: &str,
    effect: &E,
) -> Result<Result<ActionOutcome, E::Refusal>, T::Error> {
    let id = &command.id;
    let applied = match receipt {
        None | Some(Receipt::Accepted(_)) => effect.apply(tx, id, context).await?,
        // The key is in use, so the receipt decides the answer.
        Some(_) => Ok(Value::Null),
    };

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
            let outcome = tx.saved_outcome(id).await?.ok_or_else(missing)?;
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
    let checked = effect.check_audited(tx).await?;
    Ok(checked.map(|()| ActionOutcome { outcome, again: false }))
}

/// Whether the transaction that produced `result` must be committed rather than rolled back.
pub fn should_commit<R>(result: &Result<ActionOutcome, R>) -> bool {
    result.as_ref().is_ok_and(|outcome| !outcome.again)
}

async fn make_changes<T: ActionTransaction>(
    tx: &mut T,
    id: &CommandId,
    context: &ActionContext,
    action: &OperatorAction,
) -> Changed<T> {
    use OperatorAction as Action;

    // Pausing a misspelled destination would otherwise succeed and pause nothing.
    if let Action::Rebind { destination }
    | Action::Pause { pause: PauseTarget::Destination(destination), .. } = action
        && !tx.is_published(destination).await.map_err(StoreFailed)?
    {
        return Err(Refusal::NoDestination.into());
    }

    let approved = context.approval.is_some();
    match action {
        Action::Dispose(request) => dispose(tx, request, approved).await,
        Action::Pause { pause: pause @ PauseTarget::Aggregate(key), paused: true } => {
            require_change(tx.set_paused(pause, true).await)?;

            // The audit log is permanent, so it refers to an event instead of naming the aggregate.
            // Erasing the event then removes the name.
            let mut outcome = action.facts();
            if let Some(position) = tx.event_of_pause(key).await.map_err(StoreFailed)? {
                outcome["eventPosition"] = position.into();
            }
            Ok(Report::Outcome(outcome))
        }
        Action::Pause { pause, paused } => require_change(tx.set_paused(pause, *paused).await),
        Action::Admission { frozen, .. } => require_change(tx.set_frozen(*frozen).await),
        Action::Epoch { expected, authority, .. } => switch_epoch(tx, *expected, *authority).await,
        Action::Rebind { destination } => from_port(tx.rebind(destination).await),
        Action::Select(selection) => from_port(bulk::select(tx, id, selection).await),
        Action::Bulk { bulk, step } => from_port(bulk::step(tx, bulk, *step, context).await),
        Action::LegalHold { event_id, held } => {
            let found = tx.set_legal_hold(event_id, *held).await.transpose();
            require_change(found.ok_or(Refusal::NoEvent)?)
        }
        Action::Resume(request) => from_port(tx.resume(request, approved).await),
        Action::Replay(request) => from_port(tx.request_replay(id, request, context).await),
        Action::ReplayStep { replay, step } => {
            from_port(tx.step_replay(replay, *step, context).await)
        }
    }
}

/// Refuses an action that changed nothing, because the requested state was already in effect.
fn require_change<E>(has_changed: Result<bool, E>) -> Result<Report, NotApplied<E>> {
    if has_changed.map_err(StoreFailed)? {
        Ok(Report::Arguments)
    } else {
        Err(Refusal::Unchanged.into())
    }
}

/// The ports nest a refusal inside the store's result.
fn to_port<E>(changed: Result<Report, NotApplied<E>>) -> Result<Applied, E> {
    match changed {
        Ok(Report::Arguments) => Ok(Ok(None)),
        Ok(Report::Outcome(outcome)) => Ok(Ok(Some(outcome))),
        Err(NotApplied::Refused(refusal)) => Ok(Err(refusal)),
        Err(StoreFailed(error)) => Err(error),
    }
}

fn from_port<E>(applied: Result<Applied, E>) -> Result<Report, NotApplied<E>> {
    let outcome = applied.map_err(StoreFailed)??;
    Ok(outcome.map_or(Report::Arguments, Report::Outcome))
}

/// Hands publication to another system (authority), which starts a new epoch. If the store declines
/// although `expected` is the current epoch, the outbox is not frozen and drained.
async fn switch_epoch<T: ActionTransaction>(
    tx: &mut T,
    expected: i64,
    authority: Authority,
) -> Changed<T> {
    if tx.switch_epoch(expected, authority).await.map_err(StoreFailed)? {
        return Ok(Report::Arguments);
    }

    match tx.epoch().await.map_err(StoreFailed)? {
        current if current.number == expected => Err(Refusal::NotDrained.into()),
        current => Err(Refusal::Epoch(current).into()),
    }
}

/// Applies a disposition, such as requeue, hold, skip or compensate, to one event.
async fn dispose<T: ActionTransaction>(
    tx: &mut T,
    request: &DispositionRequest,
    approved: bool,
) -> Changed<T> {
    let event = tx.lock_event(&request.event_id).await.map_err(StoreFailed)?;
    let event = event.ok_or(Refusal::NoEvent)?;

    let before = event.details.delivery;
    // A requeue sends the same bytes, so it is futile unless the schema can change.
    if request.disposition == Disposition::Requeue
        && has_invalid_payload(&event)
        && !tx.has_editable_schemas().await.map_err(StoreFailed)?
    {
        return Err(Refusal::State(State::Hold).into());
    }

    let after = request.judge(approved, before, event.in_flight_until, event.horizon_passed)?;
    let compensating = request.compensating_event.as_ref();
    if request.disposition == Disposition::Compensate
        && !tx.is_caused_by(compensating, &request.event_id).await.map_err(StoreFailed)?
    {
        return Err(Refusal::NoCompensation.into());
    }

    // A resend takes over an event that another system was to publish, which is possible only while
    // the relay (`PollingV2`) publishes.
    if !request.is_resend(before.state) {
        tx.set_status(&event, after).await.map_err(StoreFailed)?;
    } else if tx.epoch().await.map_err(StoreFailed)?.authority == Authority::PollingV2 {
        tx.resend(&event, after).await.map_err(StoreFailed)?;
    } else {
        return Err(Refusal::State(before.state).into());
    }

    let outcome = disposition_outcome(tx, request, &event, after).await;
    outcome.map(Report::Outcome).map_err(StoreFailed)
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
    let mut outcome = request.outcome(details.delivery, after, details.failure.as_ref());
    outcome["schemaSha256"] = tx.schema_hash(event).await?.into();
    let (contract, version) = &details.contract;
    outcome["contract"] = contract.as_str().into();
    outcome["version"] = (*version).into();
    outcome["destination"] = details.destination.as_str().into();
    outcome["recordKey"] = details.key.as_str().into();
    Ok(outcome)
}

/// Whether the event is held because its payload failed validation.
fn has_invalid_payload(event: &StoredEvent) -> bool {
    let class = event.details.failure.as_ref().map(|failure| failure.class);
    (event.details.delivery.state, class) == (State::Hold, Some(FailureClass::InvalidPayload))
}
