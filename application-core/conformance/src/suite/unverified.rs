//! Cases for unverified events, which were appended while another authority published. The store
//! keeps them until an operator accepts them as published, or requeues them for the relay.
//!
//! The *authority* is the system that publishes the outbox: the relay (`PollingV2`), Debezium
//! (`Cdc`) or an earlier poller (`LegacyPolling`). Only the relay records proof of publication.
//! `subject` is the store under test, and a `Worker` plays the relay. `dispose` applies an
//! operator's action to one event, and `perform` submits an action with an approval.

use super::helpers::{
    Stored, Worker, action_context, command, commit_one, dispose, event_details, perform,
    positions, request,
};
use super::operator_store::{epoch, freeze, unfreeze};
use super::{Append, StoreSubject};
use crate::fixture::HORIZON;
use application_core::operator::ports::{
    ActionContext, Filter, OperatorAction, Refusal, Retention, Selection,
};
use domain_core::authority::Authority;
use domain_core::bulk::BulkStep;
use domain_core::delivery::{Disposition, State};
use std::time::Duration;

const RETENTION_PERIOD: Duration = Duration::from_secs(3_600);
/// A limit on counted, listed or processed events that no case reaches.
const NO_LIMIT: u32 = 100;
/// The broker offset that `Worker::deliver` reports for a batch's first event.
const FIRST_OFFSET: i64 = 100;
const UNVERIFIED: State = State::LegacyRecordedUnverified;

/// Retention deletes an unverified event only after an operator has accepted it.
pub async fn keeps_counts_and_lists_unverified_events(subject: &dyn StoreSubject) {
    let first = append_under(subject, Authority::Cdc).await;
    let second = append_under(subject, Authority::LegacyPolling).await;
    assert_eq!(run_retention(subject).await, 0);

    let backlog = subject.view().outbox(NO_LIMIT.into()).await.expect("status").backlog;
    let appended = event_details(subject, &first.id).await.created_at;
    assert_eq!((backlog.unresolved, backlog.oldest), (2, Some(appended)));

    let after_position = 0;
    let page =
        subject.view().events(&Filter::default(), after_position, NO_LIMIT).await.expect("a page");
    let listed: Vec<_> =
        page.events.iter().map(|event| (&event.event_id, event.delivery.state)).collect();
    assert_eq!(listed, [(&first.id, UNVERIFIED), (&second.id, UNVERIFIED)]);

    dispose(subject, &first, Disposition::AcceptLegacy).await.expect("accepted");
    assert_eq!(run_retention(subject).await, 1);
    assert_eq!(event_details(subject, &second.id).await.delivery.state, UNVERIFIED);
}

/// A requeued event goes ahead of later pending events of its key, and is kept until it is
/// acknowledged.
pub async fn requeues_unverified_events_only_under_polling(subject: &dyn StoreSubject) {
    let event = append_under(subject, Authority::Cdc).await;
    let under_cdc = dispose(subject, &event, Disposition::Requeue).await;
    assert_eq!(under_cdc, Err(Refusal::State(UNVERIFIED)));

    // Once the relay is the authority, the requeue is allowed.
    let later = append_under(subject, Authority::PollingV2).await;
    let after = dispose(subject, &event, Disposition::Requeue).await.expect("requeued");
    assert_eq!(after.state, State::Ready);
    assert_eq!(after.generation, 2, "a requeue starts the next delivery generation");
    assert_eq!(after.row_version, 1, "this is the event's first change");
    assert_eq!(run_retention(subject).await, 0);

    // Like any pending event, it leaves the relay's fetches while it is held.
    dispose(subject, &event, Disposition::Hold).await.expect("held");
    let worker = Worker::alone(subject).await;
    assert_eq!(positions(&worker.read(later.lane).await), [later.position]);
    dispose(subject, &event, Disposition::Requeue).await.expect("requeued");

    // It is delivered ahead of the later event.
    let read = worker.read(later.lane).await;
    assert_eq!(positions(&read), [event.position, later.position]);
    let batch_number = 1;
    worker.deliver(batch_number, &read, &positions(&read)).await;
    let sent = event_details(subject, &event.id).await;
    assert_eq!(
        (sent.delivery.state, sent.lane, sent.offset),
        (State::DeliveryRecorded, later.lane, Some(FIRST_OFFSET))
    );

    // The delivery is recorded, so retention may now delete both events.
    let history = subject.view().history(&event.id).await.expect("history");
    assert_eq!(history.attempts.len(), 1);
    assert_eq!(run_retention(subject).await, 2);
}

/// Past the requeue horizon, the time for which an event may normally be resent, a requeue needs an
/// approval. The event's age, by which the relay gives up, then starts again.
pub async fn late_requeue_of_unverified_event_needs_approval(subject: &dyn StoreSubject) {
    let event = append_under(subject, Authority::Cdc).await;
    subject.pass(HORIZON * 2).await;
    let later = append_under(subject, Authority::PollingV2).await;
    let requeue = OperatorAction::Dispose(request(subject, &event, Disposition::Requeue).await);
    let unapproved = ActionContext { approval: None, ..action_context() };
    let rejected = subject.operator().perform(&command(), &unapproved, &requeue).await;
    assert_eq!(rejected.expect("an answer").err(), Some(Refusal::NoApproval));

    perform(subject, &requeue).await.expect("approved");
    let read = Worker::alone(subject).await.read(later.lane).await;
    assert_eq!(positions(&read), [event.position, later.position]);
    // Without a new start, the age would be twice the horizon.
    assert!(read.events[0].age < HORIZON / 4);
}

/// A bulk requeue includes unverified events only if its filter names their state, since they may
/// be published already.
pub async fn bulk_requeue_takes_unverified_events_only_by_name(subject: &dyn StoreSubject) {
    let event = append_under(subject, Authority::Cdc).await;
    append_under(subject, Authority::PollingV2).await;
    let (no_canary_pause, no_rate_limit) = (0, 0);
    let select = |state| {
        OperatorAction::Select(Selection {
            filter: Filter { state, ..Filter::default() },
            disposition: Disposition::Requeue,
            canary: no_canary_pause,
            rate: no_rate_limit,
        })
    };
    assert_eq!(perform(subject, &select(None)).await.err(), Some(Refusal::NoEvent));

    // A bulk action is selected under a command id, started by that id, and run by `advance`.
    let (bulk, step) = (command(), BulkStep::Apply);
    let selected =
        subject.operator().perform(&bulk, &action_context(), &select(Some(UNVERIFIED))).await;
    selected.expect("an answer").expect("selected");
    perform(subject, &OperatorAction::Bulk { bulk, step }).await.expect("started");
    assert_eq!(subject.operator().advance(NO_LIMIT).await.expect("an answer"), 1);
    assert_eq!(event_details(subject, &event.id).await.delivery.state, State::Ready);
}

/// Switches the publication authority, then appends one event.
/// All such events share an ordering key. The switch starts a new *epoch*, the period of one
/// authority, and needs appends to be rejected (frozen) meanwhile.
async fn append_under(subject: &dyn StoreSubject, authority: Authority) -> Stored {
    let (expected, wait) = (epoch(subject).await.number, Duration::from_secs(20));
    freeze(subject, wait).await.expect("frozen");
    perform(subject, &OperatorAction::Epoch { expected, authority, wait }).await.expect("switched");
    unfreeze(subject, wait).await.expect("resumed");
    commit_one(subject, Append::order("a")).await
}

/// Lets the retention period pass and returns how many events are deleted.
async fn run_retention(subject: &dyn StoreSubject) -> u64 {
    subject.pass(RETENTION_PERIOD * 2).await;
    let retention = Retention { older_than: RETENTION_PERIOD, limit: NO_LIMIT };
    super::remove_old(subject.operator(), &retention).await.expect("retention runs")
}
