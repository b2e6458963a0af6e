//! Defines a kind of cutover as a list of idempotent steps that the runner executes.

use super::Context;
use crate::store::StoreError;
use serde_json::Value;
use std::error::Error as _;
use std::time::Duration;

/// One kind of cutover. One object runs all steps, so it may hold a lock or a transaction from one
/// step to the next.
#[async_trait::async_trait]
pub trait Procedure: Send + Sync {
    /// The stable name of this kind.
    fn kind(&self) -> &'static str;

    /// The arguments from which another process can rebuild the procedure. They are stored and
    /// audited, so they MUST NOT contain secrets.
    fn parameters(&self) -> Value;

    /// The steps in order. They MUST depend only on the parameters.
    fn steps(&self) -> Vec<Step>;

    /// Whether this is the way back from an unfinished cutover of that kind which can no longer be
    /// aborted.
    fn supersedes(&self, _kind: &str) -> bool {
        false
    }

    /// Checks the preconditions before the plan is recorded. MUST NOT change anything.
    async fn check(&self) -> Result<(), StepError> {
        Ok(())
    }

    /// Runs a step. MUST be idempotent: it is called again until it is done, and after a crash.
    async fn run(&self, step: &str, cx: &Context<'_>) -> Result<Outcome, StepError>;

    /// Reverses a step, which may have run completely, partly or not at all. MUST be idempotent.
    async fn undo(&self, _step: &str, _cx: &Context<'_>) -> Result<Outcome, StepError> {
        Ok(Outcome::Done)
    }
}

/// A step of a procedure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub(super) name: &'static str,
    pub(super) description: String,
    pub(super) timeout: Duration,
    pub(super) blocking: Option<Duration>,
    pub(super) point_of_no_return: bool,
}

/// The result of one call of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The step is complete.
    Done,
    /// The step waits for this condition. The runner calls it again.
    Waiting(String),
    /// The step waits for the operator to make this change on the platform.
    /// The runner calls it again to verify it.
    NeedsPlatform(String),
}

/// Why a step did not complete.
/// The text is stored and audited, so it MUST NOT contain secrets or payloads.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// Repeating the step does not help until the cause is fixed.
    #[error("{0}")]
    Failed(String),
    /// A system did not answer. The runner calls the step again until its timeout.
    #[error("{0}")]
    Unavailable(String),
}

impl Step {
    /// A step that may wait for 60 seconds.
    pub fn new(name: &'static str, description: impl Into<String>) -> Self {
        Self {
            name,
            description: description.into(),
            timeout: Duration::from_secs(60),
            blocking: None,
            point_of_no_return: false,
        }
    }

    /// Sets how long the runner keeps calling the step. A single call is never cut short.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Marks the step that blocks writers. The steps from here to the point of no return wait for
    /// `limit` in total. After a failure the runner undoes them, so that writers continue, and
    /// after a crash it repeats them.
    #[must_use]
    pub fn blocking(self, limit: Duration) -> Self {
        let blocking = Some(limit);
        Self { blocking, ..self }
    }

    /// Marks the step after which the cutover cannot be aborted. If the step commits the cutover in
    /// its own transaction, the runner treats it as done from that moment, even after a crash.
    #[must_use]
    pub fn point_of_no_return(self) -> Self {
        Self { point_of_no_return: true, ..self }
    }

    /// The step's name.
    pub fn name(&self) -> &'static str {
        self.name
    }
}

impl From<StoreError> for StepError {
    fn from(error: StoreError) -> Self {
        // Only an outage or an unknown outcome has an underlying cause. A refusal has none.
        match error.source() {
            Some(cause) => Self::Unavailable(format!("{error}: {cause}")),
            None => Self::Failed(error.to_string()),
        }
    }
}
