//! The context through which the steps of a cutover save their state and report progress. Each save
//! carries a ticket, which the store rejects once another process has taken over.

use super::{Cutover, CutoverObserver, CutoverStore, Event, StepError, Ticket};
use crate::audit::ActionContext;
use crate::clock::{Clock, Timer};
use crate::store::StoreError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// Plans, approves, runs and aborts cutovers. The caller has authorized the operator.
#[derive(Clone)]
pub struct Runner {
    /// Stores the cutover and its audit entries.
    pub store: Arc<dyn CutoverStore>,
    /// Measures timeouts.
    pub clock: Arc<dyn Clock>,
    /// Paces waiting steps.
    pub timer: Arc<dyn Timer>,
    /// Receives progress.
    pub observer: Arc<dyn CutoverObserver>,
}

/// The state, audit context and progress output of a running cutover.
pub struct Context<'a> {
    pub(super) runner: &'a Runner,
    action: &'a ActionContext,
    cutover: Mutex<Cutover>,
    /// Undoing is the response to an interrupt, so it must not be interrupted.
    undoing: AtomicBool,
}

impl<'a> Context<'a> {
    pub(super) fn new(runner: &'a Runner, action: &'a ActionContext, cutover: Cutover) -> Self {
        Self { runner, action, cutover: Mutex::new(cutover), undoing: AtomicBool::new(false) }
    }

    /// The cutover's id.
    pub fn id(&self) -> i64 {
        self.ticket().id
    }

    /// The ticket for changes that only the current runner may make. Read it again for each change.
    pub fn ticket(&self) -> Ticket {
        self.cutover().ticket()
    }

    /// The operator and the references, for audit entries.
    pub fn action(&self) -> &ActionContext {
        self.action
    }

    /// Reads a value that a step has stored.
    ///
    /// # Errors
    /// The value has another type.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, StepError> {
        let value = self.cutover().data.remove(key).unwrap_or_default();
        serde_json::from_value(value).map_err(|error| {
            StepError::Failed(format!("the stored value `{key}` is invalid: {error}"))
        })
    }

    /// Stores a value durably. It is shown to operators, so it MUST NOT contain secrets or
    /// payloads.
    ///
    /// # Errors
    /// The store failed, or another runner has taken over.
    pub async fn set<T: Serialize + Sync + ?Sized>(
        &self,
        key: &str,
        value: &T,
    ) -> Result<(), StepError> {
        let value = serde_json::to_value(value).map_err(|error| {
            StepError::Failed(format!("the value `{key}` cannot be stored: {error}"))
        })?;
        let mut cutover = self.cutover();
        cutover.data.insert(key.to_owned(), value);
        Ok(self.save(&cutover, None).await?)
    }

    /// Shows and stores the progress of a long step.
    ///
    /// # Errors
    /// As [`set`](Self::set), or the operator has interrupted the run.
    pub async fn progress(&self, text: impl Into<String>) -> Result<(), StepError> {
        let text = text.into();
        self.report(&text, Event::Progress(&text)).await
    }

    pub(crate) async fn pause(&self, duration: std::time::Duration) {
        self.runner.timer.sleep(duration).await;
    }

    /// Stores `text` as the progress, and shows `event` to the observer if the text is new.
    pub(super) async fn report(&self, text: &str, event: Event<'_>) -> Result<(), StepError> {
        self.check_interrupt()?;
        let mut cutover = self.cutover();
        if cutover.progress.as_deref() != Some(text) {
            self.runner.observer.observe(event);
        }
        // Saved even if unchanged, so that a runner that has been replaced notices.
        cutover.progress = Some(text.to_owned());
        Ok(self.save(&cutover, None).await?)
    }

    pub(super) fn check_interrupt(&self) -> Result<(), StepError> {
        if self.runner.observer.is_interrupted() && !self.undoing.load(Ordering::Relaxed) {
            Err(StepError::Failed("the run was interrupted".to_owned()))
        } else {
            Ok(())
        }
    }

    pub(super) fn begin_undo(&self) {
        self.undoing.store(true, Ordering::Relaxed);
    }

    /// A copy of the cutover as it was last stored. Changing the copy has no effect until it is
    /// saved.
    pub(super) fn cutover(&self) -> Cutover {
        let cutover = self.cutover.lock();
        cutover.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Applies a change and saves it with an audit entry.
    pub(super) async fn record(
        &self,
        action_name: &str,
        details: Value,
        change: impl FnOnce(&mut Cutover),
    ) -> Result<(), StoreError> {
        let mut cutover = self.cutover();
        cutover.progress = None;
        change(&mut cutover);
        self.save(&cutover, Some((action_name, details))).await
    }

    /// Reads the cutover again under a new ticket. After that, no earlier transaction can take it
    /// past its point of no return.
    pub(super) async fn reclaim(&self) -> Result<(), StoreError> {
        // Fails if another runner has taken over, whose ticket must stay valid.
        self.save(&self.cutover(), None).await?;
        if let Some(claimed) = self.runner.store.claim().await? {
            self.replace(claimed);
        }
        Ok(())
    }

    async fn save(
        &self,
        cutover: &Cutover,
        audit: Option<(&str, Value)>,
    ) -> Result<(), StoreError> {
        let entry =
            audit.map(|(action_name, details)| cutover.audit(self.action, action_name, &details));
        self.replace(self.runner.store.save(cutover, entry.as_ref()).await?);
        Ok(())
    }

    fn replace(&self, cutover: Cutover) {
        *self.cutover.lock().unwrap_or_else(PoisonError::into_inner) = cutover;
    }
}
