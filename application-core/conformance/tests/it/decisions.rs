//! A running relay must respect operator actions: a requeued event gets both of its attempts again,
//! and an event that was held while its batch was being opened is not sent. The relay *opens* a
//! batch in the store before sending it, and *settles* it there with the result.
//!
//! After a rejection, the relay checks the topic. `TopicCheck::AsBound` says that the topic is as
//! configured, so the record is at fault. The second such rejection fails the event. `relay` builds
//! a relay on fakes, whose store the tests replace, and which runs until the given future is ready.

use crate::times::relay;
use application_core::operator::ports::{
    ActionContext, DispositionRequest, OperatorAction, OperatorStore as _, OperatorView as _,
};
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::Routes;
use application_core::relay::ports::{
    Batch, BatchOutcome, FetchRequest, LaneWrite, LeaseRequest, PublishResult, RelayBroker,
    RelayStore, TopicCheck, WriteOutcome,
};
use application_core::relay::{Observation, RelayObserver};
use application_core::store::StoreError;
use conformance::store::FakeStore;
use conformance::suite::Append;
use conformance::time::ManualTime;
use domain_core::delivery::Disposition;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::{
    ActReference, ClaimToken, CommandId, EventId, OperatorId, ReasonCode, ReasonText,
};
use domain_core::lane::Lane;
use futures_util::future::{BoxFuture, join};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

/// Rejects every batch until its topic has been checked `rejects_until_checks` times.
struct RejectingBroker {
    checks: AtomicU32,
    rejects_until_checks: u32,
}

#[async_trait::async_trait]
impl RelayBroker for RejectingBroker {
    fn publish(&self, batch: Batch) -> BoxFuture<'static, PublishResult> {
        let published = if self.checks.load(Ordering::Relaxed) < self.rejects_until_checks {
            let class = FailureClass::RecordTooLarge;
            let failure = Failure::new(Certainty::NotAccepted, class, "too large");
            PublishResult::nothing(BatchOutcome::Refused(failure))
        } else {
            // -1 stands for an offset that the broker did not report.
            let offsets = vec![-1; batch.events.len()];
            PublishResult { offsets, ..PublishResult::nothing(BatchOutcome::Complete) }
        };
        Box::pin(std::future::ready(published))
    }

    fn reachable(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn ready(&self, _: &Lane) -> Result<(), Failure> {
        Ok(())
    }

    async fn check_topic(&self, _: &Lane) -> TopicCheck {
        self.checks.fetch_add(1, Ordering::Relaxed);
        TopicCheck::AsBound
    }

    fn publishes_on_settle(&self) -> bool {
        false
    }

    fn routes(&self) -> Option<Arc<Routes>> {
        None
    }
}

#[derive(Debug, Clone, PartialEq)]
enum Outcome {
    Failed { event_id: String },
    Delivered,
}

/// The outcomes that the relay has reported, in order.
#[derive(Default)]
struct Outcomes(Mutex<Vec<Outcome>>);

impl Outcomes {
    /// Waits until there are `count` outcomes, and returns the last of them.
    async fn wait_for(&self, count: usize) -> Outcome {
        std::future::poll_fn(|_| {
            let outcomes = self.0.lock().expect("one thread");
            outcomes.get(count - 1).cloned().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl RelayObserver for Outcomes {
    fn observe(&self, observation: Observation) {
        let outcome = match observation {
            Observation::Trouble { event_id, .. } => Outcome::Failed { event_id },
            Observation::Recorded { .. } => Outcome::Delivered,
            _ => return,
        };
        self.0.lock().expect("one thread").push(outcome);
    }
}

async fn apply_operator_action(store: &FakeStore, event: &EventId, disposition: Disposition) {
    let delivery = store.event_details(event).await.expect("an answer");
    let delivery = delivery.expect("an event").delivery;
    let action = OperatorAction::Dispose(DispositionRequest {
        event_id: event.clone(),
        generation: delivery.generation,
        row_version: delivery.row_version,
        disposition,
        compensating_event: None,
    });

    let context = ActionContext {
        operator: OperatorId::parse("ada").expect("valid"),
        permission: "outbox:disposition",
        reason_code: ReasonCode::parse("test").expect("valid"),
        reason: ReasonText::parse("a test").expect("valid"),
        reference: ActReference::parse("change-1").expect("valid"),
        approval: None,
    };

    let command = CommandId::parse("command-1").expect("valid");
    let done = store.perform(&command, &context, &action).await;
    done.expect("an answer").expect("allowed");
}

/// A broker may learn of a raised limit only after a delay.
/// The relay allows for that with a topic check and a second attempt.
#[test]
fn a_requeued_event_has_both_tries_again() {
    let time = Arc::new(ManualTime::default());
    let store = FakeStore::new(time.clone(), None);
    let mut writer = store.begin();
    writer.append(&Append::order("order-1")).expect("appended");
    writer.commit().expect("committed");

    // The event fails after two checks. The third check is the first after its requeue.
    let broker = RejectingBroker { checks: AtomicU32::new(0), rejects_until_checks: 3 };
    let outcomes = Arc::new(Outcomes::default());
    let mut relay = relay(&time, Arc::new(broker), outcomes.clone());
    relay.store = store.clone();

    let operator = async {
        let Outcome::Failed { event_id } = outcomes.wait_for(1).await else {
            panic!("it is refused twice");
        };
        let failed_event = EventId::parse(event_id).expect("valid");
        apply_operator_action(&store, &failed_event, Disposition::Requeue).await;
    };
    let second_outcome = async {
        outcomes.wait_for(2).await;
    };
    futures_executor::block_on(join(relay.run(second_outcome), operator));
    let outcomes = outcomes.0.lock().expect("one thread");
    assert!(matches!(outcomes[..], [Outcome::Failed { .. }, Outcome::Delivered]), "{outcomes:?}");
}

/// Commits the first write, but withholds the response until the lease has expired and an operator
/// has held the event.
struct LostReplyStore {
    store: Arc<FakeStore>,
    time: Arc<ManualTime>,
    event: EventId,
    writes: AtomicU32,
}

#[async_trait::async_trait]
impl RelayStore for LostReplyStore {
    async fn lease(
        &self,
        lease: &LeaseRequest,
        routes: Option<&Routes>,
    ) -> Result<Leased, StoreError> {
        self.store.lease(lease, routes).await
    }

    async fn read(
        &self,
        requests: &[FetchRequest],
        activity: Activity,
    ) -> Result<Fetched, StoreError> {
        self.store.read(requests, activity).await
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        let written = self.store.write(token, entries).await;
        if self.writes.fetch_add(1, Ordering::Relaxed) > 0 {
            return written;
        }
        self.time.pass(Duration::from_hours(1));
        apply_operator_action(&self.store, &self.event, Disposition::Hold).await;
        Err(StoreError::OutcomeUnknown("cut after the commit".into()))
    }
}

#[test]
fn does_not_send_an_event_held_during_an_indeterminate_commit() {
    let time = Arc::new(ManualTime::default());
    let store = FakeStore::new(time.clone(), None);
    let (mut writer, order) = (store.begin(), Append::order("order-1"));
    let event = writer.append(&order).expect("appended");
    writer.commit().expect("committed");

    let accepting_broker = RejectingBroker { checks: AtomicU32::new(0), rejects_until_checks: 0 };
    let outcomes = Arc::new(Outcomes::default());
    let mut relay = relay(&time, Arc::new(accepting_broker), outcomes.clone());
    let lossy_store = Arc::new(LostReplyStore {
        store: store.clone(),
        time,
        event: EventId::parse(event).expect("valid"),
        writes: AtomicU32::new(0),
    });
    relay.store = lossy_store.clone();

    // The relay runs one turn before it sees the stop signal, and finishes the work that it began.
    futures_executor::block_on(relay.run(std::future::ready(())));

    // The relay repeats the write whose reply was lost, and then settles the batch unsent.
    assert_eq!(lossy_store.writes.load(Ordering::Relaxed), 3, "opened twice, and settled");
    assert_eq!(*outcomes.0.lock().expect("one thread"), Vec::<Outcome>::new());
    let open_batches = store.in_flight();
    assert_eq!(open_batches, 0);
}
