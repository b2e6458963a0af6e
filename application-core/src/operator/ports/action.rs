//! Operator actions, their audit context and their outcomes.
//!
//! Invariant: an action is an idempotent command. Its JSON form is stored and compared to recognize a repetition, so
//! that form is complete and never changes. Its outcome is also the details of its audit entry.

use super::{Filter, Refusal, ResumeRequest};
use crate::inbox::ports::ReplayRequest;
use domain_core::audit::AuditEntry;
use domain_core::authority::Authority;
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::command::Command;
use domain_core::failure::Failure;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{
    ActReference, CommandId, CommandName, EventId, LogicalDestinationId, OperatorId, ReasonCode,
    ReasonText, SessionId,
};
use domain_core::inbox::Resume;
use domain_core::instant::DatabaseInstant;
use domain_core::trouble::{Disposition, State};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::time::Duration;

/// The operator behind an action, and the reason. The caller has authenticated and authorized the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionContext {
    /// The principal.
    pub operator: OperatorId,
    /// The permission that allowed it.
    pub permission: &'static str,
    /// The deployment's code for the reason.
    pub reason_code: ReasonCode,
    /// The reason as free text.
    pub reason: ReasonText,
    /// The incident or change it belongs to.
    pub reference: ActReference,
    /// The approval reference that a destructive action needs.
    pub approval: Option<ActReference>,
}

/// An operator action on the outbox or a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorAction {
    /// Applies a disposition to one event. Resolving it releases the events parked behind it, in order.
    Dispose(DispositionRequest),
    /// Pauses or resumes delivery.
    Fence {
        /// The target.
        fence: Fence,
        /// Whether to pause.
        raised: bool,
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
    /// Moves pending events to the lanes of the current binding. A large backlog needs several calls.
    Rebind {
        /// The destination.
        destination: LogicalDestinationId,
    },
    /// Previews a bulk action and stores the matching events. The command's id becomes the bulk action's id.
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
    /// Creates a replay, whose records the consumer counts first. The command's id becomes the replay's id.
    Replay(ReplayRequest),
    /// Approves, starts or cancels a replay.
    ReplayStep {
        /// The replay.
        replay: CommandId,
        /// The step.
        step: BulkStep,
    },
}

/// A disposition for one event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DispositionRequest {
    /// The event.
    pub event_id: EventId,
    /// The delivery generation that the operator saw; 1 for an event that never failed.
    pub generation: i64,
    /// The row version that the operator saw; 0 for an event that never failed.
    pub row_version: i64,
    /// The disposition.
    pub disposition: Disposition,
    /// The event that takes its place, for [`Disposition::Compensate`]: it MUST be in this outbox, and name
    /// this one as its cause.
    pub compensating_event: Option<EventId>,
}

/// The events and settings of a bulk action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// Which events.
    pub filter: Filter,
    /// The disposition. [`Disposition::Compensate`] is rejected, because each event needs its own replacement.
    pub disposition: Disposition,
    /// Pause after this many events; 0 for no pause.
    pub canary: u32,
    /// Maximum events per second; 0 for no limit.
    pub rate: u32,
}

/// The target of a pause.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fence {
    /// Every lane.
    Everything,
    /// The lanes of one destination.
    Destination(LogicalDestinationId),
    /// One aggregate, by its ordering key.
    Scope(PartitionKey),
}

/// The result of a successful action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionOutcome {
    /// The change as a JSON object. It is saved permanently, and is the details of the audit entry.
    pub outcome: String,
    /// Whether this repeated an earlier command and changed nothing.
    pub again: bool,
}

/// An event's delivery state and version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryStatus {
    /// The current delivery generation. A requeue increments it.
    pub generation: i64,
    /// Its row version.
    pub row_version: i64,
    /// Its state.
    pub state: State,
}

impl OperatorAction {
    /// The session of all operator actions, so that every observer sees the same history.
    pub const SESSION: &str = "operators";

    /// The name of the command and of its audit entry.
    pub fn name(&self) -> CommandName {
        let name = match self {
            Self::Dispose(request) => request.disposition.as_str().to_lowercase(),
            Self::Fence { raised: true, .. } => "raise_fence".to_owned(),
            Self::Fence { raised: false, .. } => "lift_fence".to_owned(),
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

    /// The subject in the audit log: an event, ordering key, destination, held record, bulk action or the outbox.
    pub fn subject<'a>(&'a self, command: &'a CommandId) -> Cow<'a, str> {
        Cow::Borrowed(match self {
            Self::Dispose(DispositionRequest { event_id, .. })
            | Self::LegalHold { event_id, .. } => event_id.as_str(),
            Self::Fence { fence, .. } => fence.parts().1,
            Self::Rebind { destination } => destination.as_str(),
            Self::Bulk { bulk, .. } => bulk.as_str(),
            Self::Replay(request) => request.consumer.as_str(),
            Self::ReplayStep { replay, .. } => replay.as_str(),
            Self::Select(_) => command.as_str(),
            Self::Admission { .. } | Self::Epoch { .. } => "outbox",
            Self::Resume(request) => return request.record.to_string().into(),
        })
    }

    /// The arguments. They are also the outcome of an action that has nothing more to report.
    pub fn facts(&self) -> Value {
        match self {
            Self::Dispose(request) => json!({
                "deliveryGeneration": request.generation,
                "rowVersion": request.row_version,
                "compensatingEventId": request.compensating(),
            }),
            Self::Fence { fence, .. } => {
                json!({ "kind": fence.parts().0, "name": fence.parts().1 })
            }
            Self::Admission { frozen, .. } => json!({ "frozen": frozen }),
            Self::Epoch {
                expected,
                authority,
                ..
            } => json!({ "before": expected, "authority": authority.as_str() }),
            Self::Rebind { destination } => json!({ "destination": destination.as_str() }),
            Self::Select(selection) => selection.facts(),
            Self::Bulk { bulk, step } => json!({ "bulkId": bulk.as_str(), "step": step.as_str() }),
            Self::LegalHold { event_id, held } => {
                json!({ "eventId": event_id.as_str(), "held": held })
            }
            Self::Resume(request) => json!({ "rowVersion": request.row_version }),
            Self::Replay(request) => json!({
                "topic": request.topic,
                "scope": request.scope.to_json(),
                "anew": request.anew,
                "rate": request.rate,
            }),
            Self::ReplayStep { replay, step } => {
                json!({ "replayId": replay.as_str(), "step": step.as_str() })
            }
        }
    }

    /// The command by which a repetition is recognized. The timeout is not part of it.
    pub fn command(&self, id: &CommandId, context: &ActionContext) -> Command {
        context.command(id, self.name(), &self.subject(id), &self.facts())
    }
}

impl ActionContext {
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

    /// The state of a bulk action after a step. A destructive one starts only after another operator's approval.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn after(
        &self,
        step: BulkStep,
        state: BulkState,
        disposition: Disposition,
        approver: Option<&str>,
    ) -> Result<BulkState, Refusal> {
        let after = state.after(step).ok_or(Refusal::Bulk(Some(state)))?;
        let approved = approver.is_some_and(|approver| !self.operator.is_person(approver));
        match step == BulkStep::Apply && disposition.is_destructive() && !approved {
            true => Err(Refusal::NoApproval),
            false => Ok(after),
        }
    }

    /// An audit entry. If `details` has an event id, that replaces `subject`, so that the event's history includes it.
    pub fn entry(&self, action: &str, subject: &str, details: &Value) -> AuditEntry {
        let subject = details["eventId"].as_str().unwrap_or(subject);
        AuditEntry {
            operator: self.operator.to_string(),
            permission: Some(self.permission.to_owned()),
            reason_code: Some(self.reason_code.to_string()),
            reason: Some(self.reason.to_string()),
            reference: Some(self.reference.to_string()),
            approval: self.approval.as_ref().map(ToString::to_string),
            command: None,
            act: action.to_owned(),
            subject: subject.to_owned(),
            details: details.to_string(),
        }
    }
}

impl Selection {
    /// Whether unverified events may be selected. Another publisher has usually sent them, so a bulk requeue includes
    /// them only when it names their state.
    pub fn includes_unverified(&self) -> bool {
        self.filter.state.is_some() || self.disposition == Disposition::AcceptLegacy
    }

    /// The preview: the numbers of matching events, of their aggregates, and of events parked behind them.
    pub fn outcome(&self, id: &CommandId, [matched, scopes, waiting]: [i64; 3]) -> Value {
        let mut outcome = self.facts();
        outcome["bulkId"] = id.as_str().into();
        outcome["matched"] = matched.into();
        outcome["scopes"] = scopes.into();
        outcome["waiting"] = waiting.into();
        outcome
    }

    fn facts(&self) -> Value {
        json!({
            "disposition": self.disposition.as_str(),
            "canary": self.canary,
            "rate": self.rate,
            "events": self.filter.facts(),
        })
    }
}

impl DispositionRequest {
    /// The event's status after the disposition. The caller checks that a compensating event exists.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn judge(
        &self,
        approved: bool,
        seen: DeliveryStatus,
        in_flight_until: Option<DatabaseInstant>,
        horizon_passed: bool,
    ) -> Result<DeliveryStatus, Refusal> {
        if self.disposition.is_destructive() && !approved {
            return Err(Refusal::NoApproval);
        }
        if let Some(until) = in_flight_until {
            return Err(Refusal::InFlight(until));
        }
        if (seen.generation, seen.row_version) != (self.generation, self.row_version) {
            return Err(Refusal::Changed(seen));
        }
        let state = seen.state.after(self.disposition);
        let state = state.ok_or(Refusal::State(seen.state))?;
        if self.disposition == Disposition::Requeue && horizon_passed {
            // An unverified event may never have been sent, so an approval can override the horizon (T7).
            match self.is_resend(seen.state) {
                true if approved => {}
                true => return Err(Refusal::NoApproval),
                false => return Err(Refusal::HorizonPassed),
            }
        }
        Ok(DeliveryStatus {
            generation: seen.generation + i64::from(state == State::Ready),
            row_version: seen.row_version + 1,
            state,
        })
    }

    /// Whether this hands the relay an event that another authority was to publish. A store MUST reject that with
    /// [`Refusal::State`] unless the relay is the publication authority (T7).
    pub fn is_resend(&self, state: State) -> bool {
        (self.disposition, state) == (Disposition::Requeue, State::LegacyRecordedUnverified)
    }

    /// The outcome of the disposition.
    pub fn outcome(
        &self,
        before: DeliveryStatus,
        after: DeliveryStatus,
        failure: Option<&Failure>,
    ) -> Value {
        json!({
            "eventId": self.event_id.as_str(),
            "before": before.state.as_str(),
            "state": after.state.as_str(),
            "deliveryGeneration": after.generation,
            "rowVersion": after.row_version,
            "failure": failure.map(ToString::to_string),
            "compensatingEventId": self.compensating(),
        })
    }

    fn compensating(&self) -> Option<&str> {
        self.compensating_event.as_ref().map(|event| event.as_str())
    }
}

impl Fence {
    /// Its kind and name, as stored and displayed.
    pub fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Everything => ("EVERYTHING", ""),
            Self::Destination(destination) => ("DESTINATION", destination.as_str()),
            Self::Scope(key) => ("SCOPE", key.as_str()),
        }
    }

    /// The inverse of [`parts`](Self::parts).
    pub fn from_parts(kind: &str, name: &str) -> Option<Self> {
        match kind {
            "EVERYTHING" if name.is_empty() => Some(Self::Everything),
            "DESTINATION" => LogicalDestinationId::parse(name)
                .ok()
                .map(Self::Destination),
            "SCOPE" => PartitionKey::from_stored(name).ok().map(Self::Scope),
            _ => None,
        }
    }
}
