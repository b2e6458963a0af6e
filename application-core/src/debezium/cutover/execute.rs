//! Runs or undoes the steps of a cutover (a change of publisher).
//! `committed` means past the point of no return. `done` and `started` count steps from the first.
//! The *blocking* step stops the application's writers, and limits how long the steps from there to
//! the point of no return may take. `reclaim` reloads the cutover under a new fencing token.
//!
//! Invariant: a step is recorded as started before it runs and as done after it, so a crash repeats
//! a step and never skips one. A run that fails before the point of no return does not leave
//! writers blocked.

use super::{Context, Error, Event, Outcome, Procedure, Step, StepError};
use domain_core::instant::MonotonicInstant;
use serde_json::json;
use std::time::Duration;

/// The pause between calls of a waiting step starts short, because writers may be blocked, and
/// grows with the wait.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Execution<'a> {
    procedure: &'a dyn Procedure,
    steps: Vec<Step>,
    cx: &'a Context<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Run,
    Undo,
}

impl<'a> Execution<'a> {
    pub(super) fn new(procedure: &'a dyn Procedure, cx: &'a Context<'a>) -> Self {
        let steps = procedure.steps();
        Self { procedure, steps, cx }
    }

    /// Runs the remaining steps.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let mut blocked_until = None;
        for (index, step) in self.steps.iter().enumerate().skip(self.resume_index()) {
            if let Some(limit) = step.blocking {
                blocked_until = Some(self.now().plus(limit));
            }
            if let Err(error) = self.run_step(index, blocked_until).await {
                return Err(self.stop(step, &error).await);
            }
            if step.point_of_no_return {
                blocked_until = None;
            }
        }
        Ok(())
    }

    /// Undoes every step that was started.
    /// With `force`, a step that cannot be undone is audited and skipped.
    pub(super) async fn abort(&self, force: bool) -> Result<(), Error> {
        let Err((step, error)) = self.undo_to(0, force).await else {
            return Ok(());
        };
        let reason = error.to_string();
        self.record_failure(step, &reason).await;
        let step = step.name;
        Err(Error::Undo { step, reason })
    }

    /// The step with which a run begins.
    pub(super) fn resume_index(&self) -> usize {
        let cutover = self.cx.cutover();
        let commit = self.steps.iter().position(|step| step.point_of_no_return);
        match (cutover.committed, commit, self.blocking_step()) {
            (true, Some(commit), _) => cutover.done.max(commit + 1),
            // Repeat the step that blocks writers: its lock ended with the last process, or its
            // freeze may have ended.
            (false, _, Some((blocking, _))) => cutover.done.min(blocking),
            _ => cutover.done,
        }
    }

    /// The blocking step's index and time limit.
    fn blocking_step(&self) -> Option<(usize, Duration)> {
        let mut steps = self.steps.iter().enumerate();
        steps.find_map(|(index, step)| Some((index, step.blocking?)))
    }

    fn now(&self) -> MonotonicInstant {
        self.cx.runner.clock.now()
    }

    fn observe(&self, event: Event<'_>) {
        self.cx.runner.observer.observe(event);
    }

    /// Runs a step and records it as done. While writers are blocked, `blocked_until` replaces the
    /// step's own timeout.
    async fn run_step(
        &self,
        index: usize,
        blocked_until: Option<MonotonicInstant>,
    ) -> Result<(), StepError> {
        let step = &self.steps[index];
        let total = self.steps.len();
        self.cx.check_interrupt()?;
        self.observe(Event::Started {
            number: index + 1,
            total,
            step: step.name,
            description: &step.description,
        });

        let deadline = blocked_until.unwrap_or(self.now().plus(step.timeout));
        self.repeat(step, Direction::Run, deadline).await?;
        self.observe(Event::Applied(step.name));

        let details = json!({ "step": step.name, "data": self.cx.cutover().data });
        let record = self.cx.record("cutover_step", details, |cutover| {
            cutover.done = index + 1;
            // The same write records the next step as started.
            cutover.started = cutover.started.max(cutover.done + 1).min(total);
            cutover.committed |= step.point_of_no_return;
        });
        record.await?;
        self.observe(Event::Recorded(step.name));
        Ok(())
    }

    /// Calls a step until it is done, fails or reaches the deadline.
    async fn repeat(
        &self,
        step: &Step,
        direction: Direction,
        deadline: MonotonicInstant,
    ) -> Result<(), StepError> {
        let began = self.now();
        loop {
            let result = match direction {
                Direction::Run => self.procedure.run(step.name, self.cx).await,
                Direction::Undo => self.procedure.undo(step.name, self.cx).await,
            };

            // The step at the point of no return may have committed although its response was lost.
            // The reloaded cutover shows that, and the step then counts as done.
            if result.is_err()
                && direction == Direction::Run
                && step.point_of_no_return
                && self.cx.reclaim().await.is_ok()
                && self.cx.cutover().committed
            {
                return Ok(());
            }

            let (text, event) = match &result {
                Ok(Outcome::Done) => return Ok(()),
                Ok(Outcome::NeedsPlatform(text)) => (text, Event::NeedsPlatform(text)),
                Ok(Outcome::Waiting(text)) | Err(StepError::Unavailable(text)) => {
                    (text, Event::Progress(text))
                }
                Err(failed) => return Err(failed.clone()),
            };
            // An interrupt or another runner ends the step. An unavailable database does not.
            if let Err(failed @ StepError::Failed(_)) = self.cx.report(text, event).await {
                return Err(failed);
            }

            let waited = began.until(self.now());
            if self.now() >= deadline {
                let text = format!("timed out after {waited:.1?}: {text}");
                return Err(StepError::Failed(text));
            }

            let pause = (waited / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            self.cx.runner.timer.sleep(pause).await;
        }
    }

    /// Releases blocked writers if that is still possible, and records why the run stopped.
    async fn stop(&self, step: &Step, error: &StepError) -> Error {
        let mut reason = error.to_string();
        // Reclaim first, so that a commit still in flight is either seen or fenced before anything
        // is undone.
        let can_undo = self.cx.reclaim().await.is_ok() && !self.cx.cutover().committed;
        let force = false;
        if can_undo
            && let Some((blocking, _)) = self.blocking_step()
            && self.cx.cutover().done >= blocking
            && let Err((step, error)) = self.undo_to(blocking, force).await
        {
            reason = format!("{reason}. Undoing step {} failed too: {error}", step.name);
        }

        self.record_failure(step, &reason).await;
        let step = step.name;
        Error::Step { step, reason }
    }

    async fn record_failure(&self, step: &Step, reason: &str) {
        let details = json!({ "step": step.name, "error": reason });
        let record = self.cx.record("cutover_failed", details, |cutover| {
            cutover.error = Some(format!("{}: {reason}", step.name));
        });
        // The step's error is the one to report; the database being down may be its cause.
        let _ = record.await;
    }

    /// Undoes the started steps in reverse order, down to the index `first`.
    async fn undo_to(&self, first: usize, force: bool) -> Result<(), (&Step, StepError)> {
        self.cx.begin_undo();
        for index in (first..self.cx.cutover().started).rev() {
            let Err(error) = self.undo_step(index, force).await else {
                continue;
            };

            if let Some((blocking, _)) = self.blocking_step().filter(|(at, _)| *at < index) {
                // Writers must not wait for the repair.
                // The step stays recorded as started, so it is undone again.
                let step = &self.steps[blocking];
                let deadline = self.now().plus(step.timeout);
                let _ = self.repeat(step, Direction::Undo, deadline).await;
            }
            return Err((&self.steps[index], error));
        }
        Ok(())
    }

    async fn undo_step(&self, index: usize, force: bool) -> Result<(), StepError> {
        let step = &self.steps[index];
        // Writers are still blocked while a step after the blocking one is undone.
        let timeout = match self.blocking_step() {
            Some((blocking, limit)) if blocking < index => limit,
            _ => step.timeout,
        };
        let deadline = self.now().plus(timeout);

        let mut details = json!({ "step": step.name });
        match self.repeat(step, Direction::Undo, deadline).await {
            Ok(()) => self.observe(Event::Undone(step.name)),
            Err(error) if force => {
                let step = step.name;
                let reason = &error.to_string();
                details["skipped"] = reason.as_str().into();
                self.observe(Event::NotUndone { step, reason });
            }
            Err(error) => return Err(error),
        }

        let record = self.cx.record("undo_cutover_step", details, |cutover| {
            cutover.started = index;
            cutover.done = cutover.done.min(index);
        });
        Ok(record.await?)
    }
}
