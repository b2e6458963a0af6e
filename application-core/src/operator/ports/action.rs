//! Actions on events, the outbox, held records, bulk actions and replays, and the form in which
//! requests are stored.
//!
//! Invariant: a request is stored as JSON under its idempotency key, and a later request with that
//! key is a duplicate only if its JSON has the same bytes. The JSON of a released action therefore
//! never changes.

use super::{ActionContext, DispositionRequest, Refusal, ResumeRequest, Selection};
use crate::inbox::ports::ReplayRequest;
use crate::operator::approval::is_second_operator;
use domain_core::authority::Authority;
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::command::Command;
use domain_core::delivery::Disposition;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{CommandId, CommandName, EventId, LogicalDestinationId, SessionId};
use domain_core::inbox::Resume;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::time::Duration;

/// An operator action on the outbox or a consumer. This set is closed; a new action gets a
/// descriptor in `operator/actions/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorAction {
    /// Applies a disposition to one event.
    /// Resolving it releases the events parked behind it, in order.
    Dispose(DispositionRequest),
    /// Pauses or resumes delivery.
    Pause {
        /// The target.
        pause: PauseTarget,
        /// Whether to pause.
        paused: bool,
    },
    /// Freezes or unfreezes appends.
    Admission {
        /// Whether to freeze.
        frozen: bool,
        /// How long to wait for open transactions that have appended.
        wait: Duration,
    },
    /// Switches the publication authority. Requires frozen appends and no pending or failed events.
    Epoch {
        /// The epoch that must still be current.
        expected: i64,
        /// The new authority.
        authority: Authority,
        /// How long to wait for open transactions that have appended.
        wait: Duration,
    },
    /// Moves pending events to the lanes of the destination's current topic and partitions.
    /// A large backlog needs several calls.
    Rebind {
        /// The destination.
        destination: LogicalDestinationId,
    },
    /// Previews a bulk action and stores the matching events.
    /// The command's id becomes the bulk action's id.
    Select(Selection),
    /// Approves, starts, pauses, resumes or cancels a bulk action.
    Bulk {
        /// The bulk action.
        bulk: CommandId,
        /// The step.
        step: BulkStep,
    },
    /// Places or removes a legal hold, which exempts an event from retention.
    LegalHold {
        /// The event.
        event_id: EventId,
        /// Whether to place the hold.
        held: bool,
    },
    /// Retries or skips a held record.
    Resume(ResumeRequest),
    /// Creates a replay, whose records the consumer counts first.
    /// The command's id becomes the replay's id.
    Replay(ReplayRequest),
    /// Approves, starts or cancels a replay.
    ReplayStep {
        /// The replay.
        replay: CommandId,
        /// The step.
        step: BulkStep,
    },
}

/// The target of a pause.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseTarget {
    /// Every lane.
    Everything,
    /// The lanes of one destination.
    Destination(LogicalDestinationId),
    /// One aggregate, by its ordering key.
    Aggregate(PartitionKey),
}

/// The result of a successful action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionOutcome {
    /// The change as a JSON object. It is saved permanently, and is the details of the audit entry.
    pub outcome: String,
    /// Whether the request was a duplicate, so that this is the saved outcome and nothing was
    /// changed.
    pub again: bool,
}

impl OperatorAction {
    /// The command session that stores the requests and outcomes of all operator actions.
    pub const SESSION: &str = "operators";

    /// The name of the command and of its audit entry. These names are stored, so a pause keeps its
    /// older name, "fence".
    pub fn name(&self) -> CommandName {
        let name = match self {
            Self::Dispose(request) => request.disposition.as_str().to_lowercase(),
            Self::Pause { paused: true, .. } => "raise_fence".to_owned(),
            Self::Pause { paused: false, .. } => "lift_fence".to_owned(),
            Self::Admission { frozen: true, .. } => "freeze".to_owned(),
            Self::Admission { frozen: false, .. } => "resume".to_owned(),
            Self::Epoch { .. } => "switch_epoch".to_owned(),
            Self::Rebind { .. } => "rebind".to_owned(),
            Self::Select(_) => "select_bulk".to_owned(),
            Self::Bulk { step, .. } => format!("{}_bulk", step.as_str().to_lowercase()),
            Self::LegalHold { held: true, .. } => "hold_legally".to_owned(),
            Self::LegalHold { held: false, .. } => "end_legal_hold".to_owned(),
            Self::Resume(request) => match request.how {
                Resume::Retry => "retry_held_record".to_owned(),
                Resume::Skip => "skip_held_record".to_owned(),
            },
            Self::Replay(_) => "replay".to_owned(),
            Self::ReplayStep { step, .. } => format!("{}_replay", step.as_str().to_lowercase()),
        };
        CommandName::parse(name).expect("a valid literal")
    }

    /// The subject in the audit log: an event, ordering key, destination, held record, bulk action
    /// or the outbox.
    pub fn subject<'a>(&'a self, command: &'a CommandId) -> Cow<'a, str> {
        Cow::Borrowed(match self {
            Self::Dispose(DispositionRequest { event_id, .. })
            | Self::LegalHold { event_id, .. } => event_id.as_str(),
            Self::Pause { pause, .. } => pause.name(),
            Self::Rebind { destination } => destination.as_str(),
            Self::Bulk { bulk, .. } => bulk.as_str(),
            Self::Replay(request) => request.consumer.as_str(),
            Self::ReplayStep { replay, .. } => replay.as_str(),
            Self::Select(_) => command.as_str(),
            Self::Admission { .. } | Self::Epoch { .. } => "outbox",
            Self::Resume(request) => return request.record.to_string().into(),
        })
    }

    /// The arguments as stored. They are also the outcome of an action that has nothing more to
    /// report.
    pub fn facts(&self) -> Value {
        match self {
            Self::Dispose(request) => json!({
                "deliveryGeneration": request.generation,
                "rowVersion": request.row_version,
                "compensatingEventId": request.compensating(),
            }),
            Self::Pause { pause, .. } => {
                json!({ "kind": pause.kind(), "name": pause.name() })
            }
            Self::Admission { frozen, .. } => json!({ "frozen": frozen }),
            Self::Epoch { expected, authority, .. } => {
                json!({ "before": expected, "authority": authority.as_str() })
            }
            Self::Rebind { destination } => json!({ "destination": destination.as_str() }),
            Self::Select(selection) => selection.facts(),
            Self::Bulk { bulk, step } => json!({ "bulkId": bulk.as_str(), "step": step.as_str() }),
            Self::LegalHold { event_id, held } => {
                json!({ "eventId": event_id.as_str(), "held": held })
            }
            Self::Resume(request) => json!({ "rowVersion": request.row_version }),
            Self::Replay(request) => json!({
                "topic": request.topic,
                "scope": request.selection.to_json(),
                "anew": request.reprocess,
                "rate": request.rate,
            }),
            Self::ReplayStep { replay, step } => {
                json!({ "replayId": replay.as_str(), "step": step.as_str() })
            }
        }
    }

    /// The stored request, which identifies a duplicate. The timeout is not part of it.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        context.command(id, self.name(), &self.subject(id), &self.facts())
    }
}

impl ActionContext {
    /// The stored request for an action, which identifies a duplicate.
    pub(crate) fn command(
        &self,
        id: &CommandId,
        name: CommandName,
        subject: &str,
        arguments: &Value,
    ) -> Command {
        let input = json!({
            "operator": self.operator.as_str(),
            "reasonCode": self.reason_code.as_str(),
            "reason": self.reason.as_str(),
            "reference": self.reference.as_str(),
            "approval": self.approval.as_ref().map(|approval| approval.as_str()),
            "subject": subject,
            // Stored requests use this member name.
            "deed": arguments,
        });

        Command {
            id: id.clone(),
            session: SessionId::parse(OperatorAction::SESSION).expect("a valid literal"),
            name,
            input: input.to_string(),
        }
    }

    /// The state of a bulk action after a step.
    /// A destructive one starts only after another operator's approval.
    pub fn after(
        &self,
        step: BulkStep,
        state: BulkState,
        disposition: Disposition,
        approver: Option<&str>,
    ) -> Result<BulkState, Refusal> {
        let after = state.after(step).ok_or(Refusal::Bulk(Some(state)))?;
        let approved = is_second_operator(self.operator.as_str(), approver);
        if step == BulkStep::Apply && disposition.is_destructive() && !approved {
            Err(Refusal::NoApproval)
        } else {
            Ok(after)
        }
    }
}

impl PauseTarget {
    /// Its kind, as stored and displayed.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Everything => "EVERYTHING",
            Self::Destination(_) => "DESTINATION",
            Self::Aggregate(_) => "SCOPE",
        }
    }

    /// The destination or the ordering key; empty for the whole outbox.
    pub fn name(&self) -> &str {
        match self {
            Self::Everything => "",
            Self::Destination(destination) => destination.as_str(),
            Self::Aggregate(key) => key.as_str(),
        }
    }

    /// The inverse of [`kind`](Self::kind) and [`name`](Self::name).
    pub fn from_parts(kind: &str, name: &str) -> Option<Self> {
        match kind {
            "EVERYTHING" if name.is_empty() => Some(Self::Everything),
            "DESTINATION" => LogicalDestinationId::parse(name).ok().map(Self::Destination),
            "SCOPE" => PartitionKey::from_stored(name).ok().map(Self::Aggregate),
            _ => None,
        }
    }
}
