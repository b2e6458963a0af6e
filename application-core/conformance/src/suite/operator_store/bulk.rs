//! Store cases for bulk actions: the preview, the approval, the pause after the first (canary)
//! events, and the rate.
//!
//! A bulk action applies one disposition, such as requeue or skip, to the failed events that match
//! a filter. It is selected, applied, and then carried out by calls of `advance(limit)`, each of
//! which returns the number of events that it processed. A `Worker` plays the relay, and
//! `subject.acts()` counts the audit rows of the store under test.

use crate::suite::helpers::{
    Worker, action_context, command, commit, dispose, event_details, park,
};
use crate::suite::{Append, StoreSubject};
use application_core::operator::ports::{Filter, Groups, OperatorAction, Refusal, Selection};
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::delivery::{Disposition, State};
use domain_core::failure::FailureClass;
use domain_core::identity::{CommandId, OperatorId};
use std::time::{Duration, Instant};

const NO_CANARY: u32 = 0;
const NO_RATE_LIMIT: u32 = 0;
const EVENTS_PER_SECOND: u32 = 3;

/// A selection has no effect until it is applied, and a destructive one needs a second person's
/// approval. The action pauses after its canary events, and skips events that changed since they
/// were selected.
pub async fn bulk_action_has_preview_approval_and_canary(subject: &dyn StoreSubject) {
    // Six orders have one failed event each. A seventh event waits (is parked) behind the first.
    let mut appends: Vec<_> = (0..6).map(|n| Append::order(&format!("a-{n}"))).collect();
    appends.push(Append::order("a-0"));
    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events[..6] {
        worker.mark_exhausted(event.lane, event.position).await;
    }

    let (first, parked) = (&events[0], &events[6]);
    let fetched = worker.read(parked.lane).await;
    worker.write_one(park(&fetched, &[parked.position])).await;

    // Previews an action on all failed events, and returns its id.
    let select = async |disposition, canary| {
        let selection =
            Selection { filter: Filter::default(), disposition, canary, rate: NO_RATE_LIMIT };
        let (id, context) = (command(), action_context());
        let action = OperatorAction::Select(selection);
        let done = subject.operator().perform(&id, &context, &action);
        let done = done.await.expect("store call").expect("six events match");
        let outcome: serde_json::Value = serde_json::from_str(&done.outcome).expect("an object");
        // The preview counts the failed events, their ordering keys, and the events behind them.
        let counts = ["matched", "scopes", "waiting"].map(|count| outcome[count].as_u64());
        assert_eq!(counts, [Some(6), Some(6), Some(1)]);
        id
    };

    // Approves, applies, resumes or cancels a bulk action as this operator.
    let step = async |bulk: &CommandId, step, operator: &str| {
        let mut context = action_context();
        context.operator = OperatorId::parse(operator).expect("valid");
        let bulk = bulk.clone();
        let (id, action) = (command(), OperatorAction::Bulk { bulk, step });
        let done = subject.operator().perform(&id, &context, &action);
        done.await.expect("store call").map(|_| ())
    };

    let advance = async |limit| {
        let done = subject.operator().advance(limit).await;
        done.expect("store call")
    };
    let status = async |bulk: &CommandId| {
        let found = subject.view().bulk(bulk).await;
        found.expect("store call").expect("it was selected")
    };

    // A skip needs approval by a second person, and `Ada` is the same person as `ada`.
    let skip = select(Disposition::Skip, NO_CANARY).await;
    assert_eq!(advance(10).await, 0);
    assert_eq!(step(&skip, BulkStep::Apply, "ada").await, Err(Refusal::NoApproval));
    assert_eq!(step(&skip, BulkStep::Approve, "Ada").await, Ok(()));
    assert_eq!(step(&skip, BulkStep::Apply, "ada").await, Err(Refusal::NoApproval));
    assert_eq!(step(&skip, BulkStep::Cancel, "ada").await, Ok(()));

    let after_cancellation = step(&skip, BulkStep::Apply, "grace").await;
    assert_eq!(after_cancellation, Err(Refusal::Bulk(Some(BulkState::Cancelled))));
    let unknown_bulk = step(&command(), BulkStep::Apply, "ada").await;
    assert_eq!(unknown_bulk, Err(Refusal::Bulk(None)));

    // A requeue needs no approval. One of its events is changed after the selection.
    let canary_events = 2;
    let requeue = select(Disposition::Requeue, canary_events).await;
    let changed = &events[4];
    dispose(subject, changed, Disposition::Hold).await.expect("the event has failed");
    let acts = subject.acts().await;
    assert_eq!(step(&requeue, BulkStep::Apply, "ada").await, Ok(()));
    assert_eq!((advance(10).await, advance(10).await), (canary_events, 0));
    assert_eq!(status(&requeue).await.state, BulkState::Paused);

    // The other four events follow, in steps of at most three.
    assert_eq!(step(&requeue, BulkStep::Resume, "ada").await, Ok(()));
    assert_eq!((advance(3).await, advance(3).await, advance(3).await), (3, 1, 0));

    let done = status(&requeue).await;
    assert_eq!(done.state, BulkState::Done);
    assert_eq!(done.applied, 5);
    assert_eq!(done.conflicted, 1);
    assert_eq!(done.failed, 0);
    let [(refused_id, _)] = &done.refusals[..] else { panic!("expected one refusal") };
    assert_eq!(*refused_id, changed.id);

    let (apply_and_resume, requeued_events) = (2, 5);
    assert_eq!(
        subject.acts().await,
        acts + apply_and_resume + requeued_events,
        "each event has its own row"
    );

    let listed = subject.view().bulks(None, None, 10).await.expect("store call");
    let listed: Vec<_> = listed.into_iter().map(|one| (one.id, one.state)).collect();
    assert_eq!(listed, [(requeue, BulkState::Done), (skip, BulkState::Cancelled)]);

    // The first order's events are pending again, and the requeue has started a second generation.
    let details = event_details(subject, &first.id).await;
    assert_eq!((details.delivery.state, details.delivery.generation), (State::Ready, 2));
    let read = worker.read(first.lane).await;
    let same_key = read.events.iter().filter(|pending| pending.event.key == details.key);
    let positions: Vec<_> = same_key.map(|pending| pending.event.position).collect();
    assert_eq!(positions, [first.position, parked.position], "first and in order");

    // `groups` counts the failed events by cause. Only the changed event is still among them.
    let groups = subject.view().groups(None, None).await.expect("store call").groups;
    assert_eq!(groups.len(), 1);
    assert_eq!((groups[0].class, groups[0].count), (Some(FailureClass::RecordRefused), 1));

    let of_no_tenant = subject.view().groups(None, Some(&[])).await;
    assert_eq!(of_no_tenant.expect("store call"), Groups::default());
}

/// Idle time does not accumulate into a large burst.
pub async fn bulk_rate_limit_holds_after_idle_time(subject: &dyn StoreSubject) {
    let appends: Vec<_> = (0..9).map(|n| Append::order(&format!("a-{n}"))).collect();
    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events {
        worker.mark_exhausted(event.lane, event.position).await;
    }

    let selection = Selection {
        filter: Filter::default(),
        disposition: Disposition::Requeue,
        canary: NO_CANARY,
        rate: EVENTS_PER_SECOND,
    };

    let bulk = command();
    let apply = OperatorAction::Bulk { bulk: bulk.clone(), step: BulkStep::Apply };
    for (id, action) in [(bulk, OperatorAction::Select(selection)), (command(), apply)] {
        let done = subject.operator().perform(&id, &action_context(), &action).await;
        done.expect("store call").expect("it is allowed");
    }

    subject.pass(Duration::from_mins(10)).await;
    let begun = Instant::now();
    let first = subject.operator().advance(100).await;
    assert_eq!(first.expect("store call"), 2 * EVENTS_PER_SECOND, "two seconds' worth");

    // The burst is used up, so only the time since then allows more.
    let next = subject.operator().advance(100).await;
    let allowed = f64::from(EVENTS_PER_SECOND) * begun.elapsed().as_secs_f64();
    assert!(f64::from(next.expect("store call")) <= allowed);
}
