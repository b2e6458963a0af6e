//! Plans, approves, runs and aborts a cutover (a change of publisher) at an operator's request.
//!
//! A cutover's `done` and `started` count its steps from the first. It is `committed` once it has
//! passed its point of no return, and `frozen` while it rejects appends.
//!
//! Invariant: every request holds the runner lock and a new fencing token, so a run and an abort
//! never overlap.

use super::execute::Execution;
use super::{Context, Cutover, Error, PlannedStep, Procedure, Runner, Step, StepError};
use crate::audit::{ActionContext, self_approval_entry};
use domain_core::cutover::{CutoverState, Transition};
use serde_json::json;

impl Runner {
    /// Checks the preconditions and records a plan.
    ///
    /// # Errors
    /// A precondition does not hold, or another cutover is unfinished.
    pub async fn plan(
        &self,
        procedure: &dyn Procedure,
        action: &ActionContext,
    ) -> Result<Cutover, Error> {
        self.exclusively(async |current| self.record_plan(current, procedure, action).await).await
    }

    /// Approves a plan. The operator who planned it needs an approval reference; another operator
    /// does not.
    ///
    /// # Errors
    /// That cutover is not waiting for approval, or the approval is missing.
    pub async fn approve(&self, id: i64, action: &ActionContext) -> Result<Cutover, Error> {
        self.exclusively(async |current| {
            let cutover = current.filter(|cutover| cutover.id == id).ok_or_else(|| {
                Error::Rejected(format!("cutover {id} does not exist or is finished"))
            })?;
            self.record_approval(cutover, action).await
        })
        .await
    }

    /// Runs the approved cutover to its end, or resumes it.
    ///
    /// # Errors
    /// It is not approved, another process is running it, or a step failed.
    pub async fn run(
        &self,
        procedure: &dyn Procedure,
        action: &ActionContext,
    ) -> Result<Cutover, Error> {
        self.exclusively(async |current| {
            let cutover = planned_as(current, procedure)?;
            self.run_steps(cutover, procedure, action).await
        })
        .await
    }

    /// Plans, approves and runs a cutover, or continues the unfinished one if it has the same kind
    /// and parameters.
    ///
    /// # Errors
    /// As [`plan`](Self::plan), [`approve`](Self::approve) and [`run`](Self::run).
    pub async fn apply(
        &self,
        procedure: &dyn Procedure,
        action: &ActionContext,
    ) -> Result<Cutover, Error> {
        self.exclusively(async |current| {
            let mut cutover = match current {
                Some(cutover) if is_same(&cutover, procedure) => {
                    planned_as(Some(cutover), procedure)?
                }
                _ if action.approval.is_none() => return Err(no_approval()),
                other => self.record_plan(other, procedure, action).await?,
            };
            if cutover.state == CutoverState::Planned {
                cutover = self.record_approval(cutover, action).await?;
            }
            self.run_steps(cutover, procedure, action).await
        })
        .await
    }

    /// Undoes the unfinished cutover.
    /// With `force`, steps that cannot be undone are audited and skipped.
    ///
    /// # Errors
    /// It has passed its point of no return, another process is running it, or a step could not be
    /// undone.
    pub async fn abort(
        &self,
        procedure: &dyn Procedure,
        action: &ActionContext,
        force: bool,
    ) -> Result<Cutover, Error> {
        self.exclusively(async |current| {
            let cutover = planned_as(current, procedure)?;
            let state = next_state(&cutover, Transition::Abort)?;
            let cx = Context::new(self, action, cutover);
            let details = json!({ "force": force });
            cx.record("abort_cutover", details, |cutover| cutover.state = state).await?;
            Execution::new(procedure, &cx).abort(force).await?;
            finish(&cx).await
        })
        .await
    }

    /// Calls `request` with the unfinished cutover, under the runner lock.
    async fn exclusively(
        &self,
        request: impl AsyncFnOnce(Option<Cutover>) -> Result<Cutover, Error>,
    ) -> Result<Cutover, Error> {
        let lock = self.store.lock().await?.ok_or_else(|| {
            let text =
                "another process is running a cutover on this database; wait for it or stop it";
            Error::Rejected(text.to_owned())
        })?;
        let result = match self.store.claim().await {
            Ok(current) => request(current).await,
            Err(error) => Err(error.into()),
        };
        lock.release().await;
        // The lock is released, so no process runs the returned cutover.
        result.map(|cutover| Cutover { runner_alive: false, ..cutover })
    }

    async fn record_plan(
        &self,
        current: Option<Cutover>,
        procedure: &dyn Procedure,
        action: &ActionContext,
    ) -> Result<Cutover, Error> {
        // An unfinished cutover prevents another, unless the new one supersedes it: that is the way
        // back from one that can no longer be aborted.
        if let Some(other) = &current
            && !(procedure.supersedes(&other.kind)
                && next_state(other, Transition::Supersede).is_ok())
        {
            return Err(Error::Rejected(format!(
                "cutover {} ({}) is {}; finish or abort it before planning another",
                other.id, other.kind, other.state
            )));
        }

        procedure.check().await.map_err(|error| {
            let (StepError::Failed(reason) | StepError::Unavailable(reason)) = error;
            Error::Rejected(reason)
        })?;

        let latest = self.store.find(None).await?;
        let planned = |step: Step| PlannedStep {
            name: step.name.to_owned(),
            description: step.description,
            point_of_no_return: step.point_of_no_return,
        };

        // A superseded cutover passes on its freeze. `run` is the fencing token.
        let cutover = Cutover {
            id: latest.map_or(1, |latest| latest.id + 1),
            kind: procedure.kind().to_owned(),
            parameters: procedure.parameters(),
            steps: procedure.steps().into_iter().map(planned).collect(),
            state: CutoverState::Planned,
            done: 0,
            started: 0,
            committed: false,
            data: serde_json::Map::new(),
            progress: None,
            error: None,
            planned_by: action.operator.to_string(),
            approved_by: None,
            run: 0,
            frozen: current.as_ref().is_some_and(|other| other.frozen),
            freeze_millis: None,
            idle_seconds: 0,
            runner_alive: true,
        };

        let supersedes = current.map(|other| other.ticket());
        let details = json!({
            "kind": cutover.kind,
            "parameters": cutover.parameters,
            "supersedes": supersedes.map(|other| other.id),
        });
        let entry = cutover.audit(action, "plan_cutover", &details);
        self.store.insert(&cutover, supersedes, &entry).await?;
        Ok(cutover)
    }

    async fn record_approval(
        &self,
        cutover: Cutover,
        action: &ActionContext,
    ) -> Result<Cutover, Error> {
        let state = next_state(&cutover, Transition::Approve)?;
        let is_self_approval =
            action.approval.is_none() && action.operator.is_person(&cutover.planned_by);
        if is_self_approval {
            let subject = cutover.audit_subject();
            let planner = &cutover.planned_by;
            let entry = self_approval_entry(&action.operator, "approve_cutover", &subject, planner);
            self.store.save(&cutover, Some(&entry)).await?;
            return Err(no_approval());
        }

        let cx = Context::new(self, action, cutover);
        let record = cx.record("approve_cutover", json!({}), |cutover| {
            cutover.state = state;
            cutover.approved_by = Some(action.operator.to_string());
        });
        record.await?;
        Ok(cx.cutover())
    }

    async fn run_steps(
        &self,
        cutover: Cutover,
        procedure: &dyn Procedure,
        action: &ActionContext,
    ) -> Result<Cutover, Error> {
        let state = next_state(&cutover, Transition::Run)?;
        let resumed = cutover.state == state;
        let cx = Context::new(self, action, cutover);
        let execution = Execution::new(procedure, &cx);
        let resume_index = execution.resume_index();
        let details = json!({ "resumed": resumed, "done": resume_index });
        let record = cx.record("run_cutover", details, |cutover| {
            cutover.state = state;
            cutover.done = resume_index;
            cutover.error = None;
            cutover.started = cutover.started.max(resume_index + 1).min(cutover.steps.len());
        });

        record.await?;
        execution.run().await?;
        finish(&cx).await
    }
}

async fn finish(cx: &Context<'_>) -> Result<Cutover, Error> {
    let state = next_state(&cx.cutover(), Transition::Finish)?;
    let details = json!({ "state": state.as_str() });
    let record = cx.record("finish_cutover", details, |cutover| {
        (cutover.state, cutover.error) = (state, None);
    });
    record.await?;
    Ok(cx.cutover())
}

fn next_state(cutover: &Cutover, transition: Transition) -> Result<CutoverState, Error> {
    let Cutover { id, state, .. } = *cutover;
    state.after(transition, cutover.committed).ok_or_else(|| {
        Error::Rejected(match (transition, state) {
            (Transition::Run, CutoverState::Planned) => {
                format!("cutover {id} is not approved; approve it first")
            }
            (_, CutoverState::Aborting) => {
                format!("cutover {id} is being aborted; finish the abort")
            }
            (Transition::Abort, _) => format!(
                "cutover {id} has passed its point of no return and cannot be aborted; \
                 run it to its end"
            ),
            _ => format!("cutover {id} is already {state}"),
        })
    })
}

fn no_approval() -> Error {
    let text = "a cutover needs an approval: an approval reference (`--approval`), or the approval of a second operator";
    Error::Rejected(text.to_owned())
}

fn is_same(cutover: &Cutover, procedure: &dyn Procedure) -> bool {
    cutover.kind == procedure.kind() && cutover.parameters == procedure.parameters()
}

/// The unfinished cutover, provided that `procedure` has exactly the steps that were approved.
fn planned_as(current: Option<Cutover>, procedure: &dyn Procedure) -> Result<Cutover, Error> {
    let none = || Error::Rejected("there is no unfinished cutover; plan one first".to_owned());
    let cutover = current.ok_or_else(none)?;
    let planned = cutover.steps.iter().map(|step| step.name.as_str());
    if is_same(&cutover, procedure) && planned.eq(procedure.steps().iter().map(|step| step.name)) {
        return Ok(cutover);
    }
    Err(Error::Rejected(format!(
        "cutover {} was planned with other parameters or steps; use the profile and release that planned it",
        cutover.id
    )))
}
