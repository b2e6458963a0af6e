//! The state and result of an operation, as they are returned to its caller. Each successful branch
//! or peer is a vote towards the number that the operation needs to succeed.

use super::cache::{Home, Transaction};
use crate::interaction::{BranchState, CompletionMode, Outcome, Rule, Unit};
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::collections::BTreeMap;

/// An operation at one revision. Times are milliseconds since 1970 on the store's clock.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Operation {
    /// The id for `show` and `cancel`.
    pub id: String,
    /// The interaction, pipeline or sending operation.
    pub name: String,
    /// The decision, which never changes once made.
    /// In JSON it is `state`, and `RUNNING` until then.
    #[serde(rename = "state", serialize_with = "state")]
    pub outcome: Option<Outcome>,
    /// Why the operation did not succeed.
    pub reason: Option<String>,
    /// The aggregated results, the last step's output, or the reply.
    pub output: Option<Value>,
    /// Whether the operation is decided and has no open branch or step.
    pub settled: bool,
    /// Whether the operation survives a restart.
    pub durable: bool,
    /// The principal that started it.
    pub principal: String,
    /// The pipeline of which it is a step.
    pub parent: Option<String>,
    /// The time of admission.
    pub created_ms: u64,
    /// An interaction's deadline.
    pub deadline_ms: Option<u64>,
    /// The time of the decision.
    pub decided_ms: Option<u64>,
    /// An interaction's votes.
    pub votes: Option<Votes>,
    /// An interaction's branches.
    pub branches: Vec<BranchView>,
    /// The steps of a pipeline that have begun.
    pub steps: Vec<StepView>,
    /// The number of received messages that did not count, by reason.
    pub ignored: BTreeMap<String, u64>,
    /// The latest failure to build or publish a message.
    pub last_error: Option<String>,
    /// The peer, the field and the violated rule of the latest invalid result, without its values.
    pub last_invalid_result: Option<String>,
}

/// The votes of an interaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Votes {
    /// The peers or branches admitted.
    pub units: u64,
    /// The successes needed.
    pub needed: u64,
    /// The successes so far; at the decision, once there is one.
    pub succeeded: u64,
    /// The audience snapshot's revision.
    pub audience_revision: String,
    /// The authorization policy's revision at admission.
    pub policy_revision: String,
}

/// One branch of an interaction.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct BranchView {
    /// The branch id.
    pub id: String,
    /// The peer of the latest attempt.
    pub peer: String,
    /// The state.
    #[serde(serialize_with = "branch_state")]
    pub state: BranchState,
    /// The number of attempts started.
    pub attempt: u32,
    /// The latest fencing token.
    pub fence: u64,
    /// The accepted result.
    pub result: Option<Value>,
    /// `requested`, `stopped`, `already-completed` or `unknown`, after a cooperative cancellation.
    pub cancellation: Option<String>,
}

/// One step of a pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StepView {
    /// The interaction or sending operation.
    pub name: String,
    /// The id of an interaction's operation.
    pub operation: Option<String>,
    /// `RUNNING`, or the outcome.
    pub state: String,
}

impl Operation {
    /// `RUNNING`, or the outcome's name.
    pub fn state(&self) -> &'static str {
        self.outcome.map_or("RUNNING", Outcome::as_str)
    }
}

fn state<S: Serializer>(outcome: &Option<Outcome>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(outcome.map_or("RUNNING", Outcome::as_str))
}

fn branch_state<S: Serializer>(state: &BranchState, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(state.as_str())
}

impl Transaction {
    /// The operation, if it is admitted.
    /// It needs no contract, so it also shows other versions' operations.
    pub(super) fn view(&self) -> Option<Operation> {
        let record = &*self.record;
        let admission = record.admission.as_ref()?;
        let decision = record.decision();
        let unit = if admission.votes_by_peer { Unit::Peer } else { Unit::Branch };
        // Counting depends only on the unit, so the rule's other fields are arbitrary.
        let rule = Rule { mode: CompletionMode::AllTerminal, unit, partial_on_timeout: false };
        let tally = super::record::tally(rule, record);

        let branches = record.branches().iter().map(|branch| BranchView {
            id: branch.id.clone(),
            peer: branch.peer.clone(),
            state: branch.at.state,
            attempt: branch.at.attempt,
            fence: branch.at.fence,
            result: branch.result_value(),
            cancellation: branch.cancellation.clone(),
        });

        let steps = record.progress.steps.iter().map(|step| StepView {
            name: step.name.clone(),
            operation: step.operation.clone(),
            state: step.state.clone(),
        });

        Some(Operation {
            id: self.key.id.clone(),
            name: admission.name.clone(),
            outcome: decision.map(|decision| decision.outcome),
            reason: decision.and_then(|decision| decision.reason.clone()),
            output: decision.and_then(|decision| decision.output.clone()),
            settled: record.is_settled(),
            durable: self.key.home == Home::Durable,
            principal: admission.principal.clone(),
            parent: admission.parent.clone(),
            created_ms: admission.created_ms,
            deadline_ms: admission.deadline_ms,
            decided_ms: decision.map(|decision| decision.at_ms),
            votes: (!admission.pipeline).then(|| Votes {
                units: tally.units,
                needed: admission.needed,
                succeeded: decision.map_or(tally.succeeded, |decision| decision.succeeded),
                audience_revision: admission.audience_revision.clone(),
                policy_revision: admission.policy_revision.clone(),
            }),
            branches: branches.collect(),
            steps: steps.collect(),
            ignored: record.progress.ignored.clone(),
            last_error: record.progress.last_error.clone(),
            last_invalid_result: record.progress.last_invalid_result.clone(),
        })
    }
}
