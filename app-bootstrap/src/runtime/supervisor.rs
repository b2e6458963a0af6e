//! Owns named tasks, reports the first one that dies, and shuts down the rest.

use super::panics::{self, Panic, TASK_NAME};
use domain_core::severity::code;
use std::collections::HashMap;
use tokio::sync::watch;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};

/// A set of tasks that must all run until shutdown. Dropping it aborts them.
pub(crate) struct Supervisor {
    tasks: JoinSet<anyhow::Result<()>>,
    names: HashMap<Id, String>,
    background: Vec<AbortHandle>,
    stop: watch::Sender<bool>,
    panics: watch::Receiver<Option<Panic>>,
}

/// A task or thread panicked, returned an error, or returned before shutdown.
///
/// The cause is text because `main` treats an error chain with a broken pipe as success.
#[derive(Debug, thiserror::Error)]
#[error("{task} {cause}; see runbooks/TASK_FAILED.md")]
pub(crate) struct TaskFailure {
    pub(super) task: String,
    pub(super) cause: String,
}

impl Supervisor {
    /// A supervisor that also fails when any other task or thread of the process panics.
    pub(crate) fn for_process() -> Self {
        Self::new(panics::subscribe())
    }

    pub(super) fn new(panics: watch::Receiver<Option<Panic>>) -> Self {
        Self {
            tasks: JoinSet::new(),
            names: HashMap::new(),
            background: Vec::new(),
            stop: watch::Sender::new(false),
            panics,
        }
    }

    /// Starts a task that finishes its in-flight work and returns once shutdown has begun.
    pub(crate) fn spawn_worker(
        &mut self,
        name: &str,
        task: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) {
        self.spawn(name, task);
    }

    /// Starts a task that never returns and is aborted at shutdown.
    pub(crate) fn spawn_background(
        &mut self,
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let handle = self.spawn(name, async {
            task.await;
            Ok(())
        });
        self.background.push(handle);
    }

    /// Becomes `true` when shutdown begins.
    pub(crate) fn stopping(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }

    /// Completes when shutdown begins.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut stopping = self.stopping();
        async move { drop(stopping.wait_for(|stopping| *stopping).await) }
    }

    /// Waits for a task to die, and logs the cause. Cancel-safe.
    pub(crate) async fn failure(&mut self) -> TaskFailure {
        let panics = &mut self.panics;
        let panicked = async { panics.wait_for(Option::is_some).await.ok()?.clone() };
        let failure = tokio::select! {
            // The panic hook runs before the task ends, and only the hook has the source location.
            biased;
            Some(Panic { task, cause }) = panicked => TaskFailure { task, cause },
            Some(ended) = self.tasks.join_next_with_id() => {
                let (task, cause) = self.describe(ended);
                let cause = cause.unwrap_or_else(|| "returned before shutdown".to_owned());
                TaskFailure { task, cause }
            }
            else => std::future::pending().await,
        };

        tracing::error!(
            code = code::TASK_FAILED,
            task = failure.task,
            cause = failure.cause,
            "a task died; shutting down"
        );
        failure
    }

    /// Aborts the background tasks and waits for the workers. The caller sets the time limit.
    ///
    /// # Errors
    /// The first task that panicked or returned an error meanwhile.
    pub(crate) async fn shutdown(&mut self) -> Result<(), TaskFailure> {
        self.background.iter().for_each(AbortHandle::abort);
        self.stop.send_replace(true);
        let mut result = Ok(());
        while let Some(ended) = self.tasks.join_next_with_id().await {
            if let (task, Some(cause)) = self.describe(ended) {
                result = result.and(Err(TaskFailure { task, cause }));
            }
        }
        result
    }

    fn spawn(
        &mut self,
        name: &str,
        task: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) -> AbortHandle {
        #[cfg(feature = "qualification")]
        let task = super::fault::inject(name.to_owned(), Box::pin(task));
        let handle = self.tasks.spawn(TASK_NAME.scope(name.to_owned(), task));
        self.names.insert(handle.id(), name.to_owned());
        handle
    }

    /// An ended task's name, and the cause if it panicked or returned an error.
    fn describe(
        &mut self,
        ended: Result<(Id, anyhow::Result<()>), JoinError>,
    ) -> (String, Option<String>) {
        let (id, cause) = match ended {
            Ok((id, result)) => (id, result.err().map(|error| format!("failed: {error:#}"))),
            Err(error) => {
                let id = error.id();
                let payload = error.try_into_panic().ok();
                let message = payload.as_deref().map(panics::message);
                (id, message.map(|message| format!("panicked: {message}")))
            }
        };
        (self.names.remove(&id).unwrap_or_default(), cause)
    }
}
