//! A broker wrapper that drops the last acknowledgement of the first batch.
//!
//! The broker has stored the event, so the relay's retry creates a real duplicate, which the
//! consumer's inbox drops.

use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    Batch, BatchOutcome, PublishResult, RelayBroker, SendFailure, TopicCheck,
};
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::lane::Lane;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use std::sync::{Arc, Mutex, PoisonError};

pub(super) struct LosesOneAck {
    broker: Arc<dyn RelayBroker>,
    /// The id of the first batch, whose last acknowledgement is lost; `None` until it is sent.
    lost: Mutex<Option<[u8; 16]>>,
}

impl LosesOneAck {
    pub(super) fn new(broker: Arc<dyn RelayBroker>) -> Self {
        Self { broker, lost: Mutex::default() }
    }
}

#[async_trait::async_trait]
impl RelayBroker for LosesOneAck {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);

        // A batch that was pipelined behind that one must not overtake its retry. `Short` means
        // that nothing was sent, and makes the relay send it again.
        if lost.is_some() && batch.follows == *lost {
            return ready(PublishResult::nothing(BatchOutcome::Short)).boxed();
        }

        let is_first_batch = lost.is_none();
        lost.get_or_insert(batch.batch_id);
        let publishing = self.broker.publish(batch);
        if !is_first_batch {
            return publishing;
        }

        let lose_last_acknowledgement = |mut published: PublishResult| {
            // Each acknowledged event has an offset.
            if published.offsets.pop().is_some() {
                let reason = "the demo dropped this acknowledgement to show a retry";
                let failure =
                    Failure::new(Certainty::Indeterminate, FailureClass::DeadlineExceeded, reason);
                published.end = BatchOutcome::Failed(SendFailure { failure, lane_only: false });
            }
            published
        };
        publishing.map(lose_last_acknowledgement).boxed()
    }

    fn reachable(&self) -> Result<(), Failure> {
        self.broker.reachable()
    }

    fn ready(&self, lane: &Lane) -> Result<(), Failure> {
        self.broker.ready(lane)
    }

    async fn check_topic(&self, lane: &Lane) -> TopicCheck {
        self.broker.check_topic(lane).await
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}
