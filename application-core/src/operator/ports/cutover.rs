//! The stored form of a cutover: a planned, resumable change of the publishing system, such as from
//! the relay to CDC. It is defined here because [`OperatorView`](super::OperatorView) returns it.

use domain_core::cutover::CutoverState;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A cutover and its progress. The JSON form is the output of `countersign cutover status --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cutover {
    /// Counts the database's cutovers, from 1.
    pub id: i64,
    /// The procedure's kind.
    pub kind: String,
    /// The procedure's parameters.
    pub parameters: Value,
    /// The procedure's steps.
    pub steps: Vec<PlannedStep>,
    /// The state.
    #[serde(with = "state")]
    pub state: CutoverState,
    /// The number of completed steps.
    pub done: usize,
    /// The number of steps that may have taken effect, and that an abort therefore undoes.
    pub started: usize,
    /// Whether the point of no return has passed.
    pub committed: bool,
    /// The state that the steps keep.
    pub data: Map<String, Value>,
    /// The current step's latest progress message.
    pub progress: Option<String>,
    /// Why the last run stopped.
    pub error: Option<String>,
    /// The operator who planned it.
    pub planned_by: String,
    /// The operator who approved it.
    pub approved_by: Option<String>,
    /// The fencing token, which `CutoverStore::claim` increments.
    pub run: i64,
    /// Whether appends are frozen by this cutover, rather than by an operator.
    /// Maintained by the store.
    pub frozen: bool,
    /// How long its last freeze lasted, by the database's clock. Maintained by the store.
    pub freeze_millis: Option<u64>,
    /// The time since a runner last saved its progress. Maintained by the store.
    pub idle_seconds: u64,
    /// Whether a process holds the runner lock. Maintained by the store.
    pub runner_alive: bool,
}

/// A step as the plan shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlannedStep {
    /// The step's name.
    pub name: String,
    /// A description of the step.
    pub description: String,
    /// Whether an abort is impossible after it.
    pub point_of_no_return: bool,
}

mod state {
    use domain_core::cutover::CutoverState;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(state: &CutoverState, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(state.as_str())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<CutoverState, D::Error> {
        let name = String::deserialize(from)?;
        CutoverState::from_name(&name)
            .ok_or_else(|| D::Error::custom(format!("unknown cutover state {name}")))
    }
}
