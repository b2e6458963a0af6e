//! Decides which executor may begin a pipeline step that cannot be repeated, and waits for such
//! steps at shutdown. These are Core NATS sends, which are not deduplicated, and in-memory
//! interactions, which end with their process.
//!
//! Invariant: an executor begins such a step only if it can finish it. Otherwise the pipeline is
//! committed between two steps, where any other executor can continue it.

use super::Executor;
use super::adapters::find;
use super::cache::{Home, Key};
use super::definition::{Action, Step};
use super::executor::POLL;
use super::ports::ListFilter;
use std::sync::Arc;
use std::time::Duration;

/// The time to publish, to record outcomes and to end the last pull.
const MARGIN: Duration = Duration::from_secs(10);

impl Executor {
    /// Declares that the process ends with the operations that it starts. It then begins no
    /// unrepeatable step of any other pipeline.
    #[doc(hidden)]
    pub fn set_short_lived(&self) {
        self.lifecycle.set_short_lived();
    }

    /// How long [`run_until`](Self::run_until) needs after its stop signal while NATS and the store
    /// respond: ten seconds more than the contract's longest request or in-memory interaction.
    pub fn shutdown_timeout(&self) -> Duration {
        let contract = &self.setup.contract;
        let replies = contract.senders.values().filter_map(|sender| sender.reply.as_ref());
        let in_memory =
            contract.interactions.values().filter(|interaction| !interaction.delivery.durable);
        let longest = replies
            .map(|reply| reply.timeout_ms)
            .chain(in_memory.map(|interaction| {
                interaction.deadline_ms + interaction.delivery.settlement_grace_ms
            }))
            .max();
        MARGIN + Duration::from_millis(longest.unwrap_or_default())
    }

    /// Whether the step awaits a response that only the process that began it can receive.
    pub(super) fn awaits_response(&self, step: &Step) -> bool {
        match &step.action {
            Action::Interaction(name) => !self.is_durable(name),
            Action::Send(name, _) => self.sender(name).is_ok_and(|sender| sender.reply.is_some()),
        }
    }

    /// Whether this executor may begin a step of the pipeline `key`. It needs the step's plug-ins
    /// (adapters). An unrepeatable step also needs a connection, and a process that will stay.
    pub(super) fn may_begin(&self, key: &Key, step: &Step) -> bool {
        let (supported, repeatable) = match &step.action {
            Action::Interaction(name) => (
                self.interaction(name)
                    .is_ok_and(|interaction| self.check_adapters(interaction).is_ok()),
                self.is_durable(name),
            ),
            Action::Send(name, _) => {
                (true, self.sender(name).is_ok_and(|sender| sender.stream.is_some()))
            }
        };

        let transforms = &self.setup.adapters.transforms;
        let transform = step.input_adapter.as_ref();
        let has_transform = transform.is_none_or(|adapter| find(transforms, adapter).is_ok());
        let can_finish = || self.lifecycle.outlives(&key.id) && self.setup.transport.is_available();
        supported && has_transform && (repeatable || can_finish())
    }

    /// Waits until no step is running here, and every in-memory interaction is complete.
    pub(super) async fn drain(&self) {
        // Check the calls first: a call stores its interaction before it returns, so none is
        // missed. Each call in progress holds a clone of `calls`.
        while Arc::strong_count(&self.lifecycle.calls) > 1 || self.has_in_memory_work().await {
            self.setup.timer.sleep(POLL).await;
        }
    }

    async fn has_in_memory_work(&self) -> bool {
        let filter = ListFilter { unsettled: true, limit: u32::MAX, ..ListFilter::default() };
        for row in self.setup.memory.list(&filter).await.unwrap_or_default() {
            let transaction = self.begin(&Key { home: Home::Memory, id: row.id }).await;
            if transaction.is_ok_and(|loaded| !loaded.record.is_complete()) {
                return true;
            }
        }
        false
    }
}
