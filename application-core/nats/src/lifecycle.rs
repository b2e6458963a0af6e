//! Tracks whether a NATS executor's process will live long enough to finish a pipeline step. A
//! draining process is shutting down, and a short-lived one exits as soon as the pipelines that it
//! started have ended.

use application_core::signal::lock;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

#[derive(Default)]
pub(super) struct Lifecycle {
    state: Mutex<State>,
    /// Cloned by each call that may begin a step, so that shutdown can wait for the reference count
    /// to drop.
    pub(super) calls: Arc<()>,
}

#[derive(Default)]
struct State {
    draining: bool,
    /// In a short-lived process, the ids of the pipelines that it waits for; otherwise `None`.
    awaited_pipelines: Option<BTreeSet<String>>,
}

impl Lifecycle {
    pub(super) fn set_draining(&self, draining: bool) {
        lock(&self.state).draining = draining;
    }

    pub(super) fn is_draining(&self) -> bool {
        lock(&self.state).draining
    }

    pub(super) fn is_short_lived(&self) -> bool {
        lock(&self.state).awaited_pipelines.is_some()
    }

    /// Records that this process has started a pipeline, so that a short-lived one waits for it.
    pub(super) fn add_own(&self, id: &str) {
        if let Some(awaited_pipelines) = &mut lock(&self.state).awaited_pipelines {
            awaited_pipelines.insert(id.to_owned());
        }
    }

    pub(super) fn set_short_lived(&self) {
        lock(&self.state).awaited_pipelines.get_or_insert_default();
    }

    /// Whether the process will wait for a step of this pipeline.
    pub(super) fn outlives(&self, id: &str) -> bool {
        let state = lock(&self.state);
        !state.draining
            && state
                .awaited_pipelines
                .as_ref()
                .is_none_or(|awaited_pipelines| awaited_pipelines.contains(id))
    }
}
