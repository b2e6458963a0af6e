//! Store cases for bulk actions: the preview, the approval, the pause after the first (canary)
//! events, and the rate.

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

/// A selection has no effect until it is applied, and a destructive one needs a second person's
/// approval. The action pauses after its canary events, and skips events that changed since they
/// were selected.
pub async fn bulk_action_has_preview_approval_and_canary(subject: &dyn StoreSubject) {
    let mut appends: Vec<_> = (0..6).map(|n| Append::order(&format!("a-{n}"))).collect();
    appends.push(Append::order("a-0"));
    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events[..6] {
        worker.mark_exhausted(event.lane, event.position).await;
    }

    let behind = worker.read(events[6].lane).await;
    worker.write_one(park(&behind, &[events[6].position])).await;

    let select = async |disposition, canary| {
        let selection = Selection { filter: Filter::default(), disposition, canary, rate: 0 };
        let (id, context) = (command(), action_context());
        let select = OperatorAction::Select(selection);
        let done = subject.operator().perform(&id, &context, &select);
        let done = done.await.expect("store call").expect("six events match");
        let outcome: serde_json::Value = serde_json::from_str(&done.outcome).expect("an object");
        let counts = ["matched", "scopes", "waiting"].map(|count| outcome[count].as_u64());
        assert_eq!(counts, [Some(6), Some(6), Some(1)]);
        id
    };

    let step = async |bulk: &CommandId, step, operator: &str| {
        let mut context = action_context();
        context.operator = OperatorId::parse(operator).expect("valid");
        let bulk = bulk.clone();
        let (id, action) = (command(), OperatorAction::Bulk { bulk, step });
        let done = subject.operator().perform(&id, &context, &action);
        done.await.expect("store call").map(|_| ())
    };

    let advance = async |most| {
        let done = subject.operator().advance(most).await;
        done.expect("store call")
    };
    let status = async |bulk: &CommandId| {
        let found = subject.view().bulk(bulk).await;
        found.expect("store call").expect("it was selected")
    };

    let skip = select(Disposition::Skip, 0).await;
    assert_eq!(advance(10).await, 0);
    assert_eq!(step(&skip, BulkStep::Apply, "ada").await, Err(Refusal::NoApproval));
    assert_eq!(step(&skip, BulkStep::Approve, "Ada").await, Ok(()));
    assert_eq!(step(&skip, BulkStep::Apply, "ada").await, Err(Refusal::NoApproval));
    assert_eq!(step(&skip, BulkStep::Cancel, "ada").await, Ok(()));

    let late = step(&skip, BulkStep::Apply, "grace").await;
    assert_eq!(late, Err(Refusal::Bulk(Some(BulkState::Cancelled))));
    let nothing = step(&command(), BulkStep::Apply, "ada").await;
    assert_eq!(nothing, Err(Refusal::Bulk(None)));

    let requeue = select(Disposition::Requeue, 2).await;
    dispose(subject, &events[4], Disposition::Hold).await.expect("the event has failed");
    let acts = subject.acts().await;
    assert_eq!(step(&requeue, BulkStep::Apply, "ada").await, Ok(()));
    assert_eq!((advance(10).await, advance(10).await), (2, 0));
    assert_eq!(status(&requeue).await.state, BulkState::Paused);
    assert_eq!(step(&requeue, BulkStep::Resume, "ada").await, Ok(()));
    assert_eq!((advance(3).await, advance(3).await, advance(3).await), (3, 1, 0));

    let done = status(&requeue).await;
    assert_eq!(
        (done.state, done.applied, done.conflicted, done.failed),
        (BulkState::Done, 5, 1, 0)
    );
    assert_eq!(done.refusals.len(), 1);
    assert_eq!(done.refusals[0].0, events[4].id);
    assert_eq!(subject.acts().await, acts + 2 + 5, "each event has its own row");

    let listed = subject.view().bulks(None, None, 10).await.expect("store call");
    let listed: Vec<_> = listed.into_iter().map(|one| (one.id, one.state)).collect();
    assert_eq!(listed, [(requeue, BulkState::Done), (skip, BulkState::Cancelled)]);

    let details = event_details(subject, &events[0].id).await;
    assert_eq!((details.delivery.state, details.delivery.generation), (State::Ready, 2));
    let read = worker.read(events[0].lane).await;
    let ordering_key: Vec<_> =
        read.events.iter().filter(|event| event.event.key == details.key).collect();
    let ordering_key: Vec<_> = ordering_key.iter().map(|event| event.event.position).collect();
    assert_eq!(ordering_key, [events[0].position, events[6].position], "first and in order");

    let groups = subject.view().groups(None, None).await.expect("store call").groups;
    assert_eq!(groups.len(), 1);
    assert_eq!((groups[0].class, groups[0].count), (Some(FailureClass::RecordRefused), 1));

    let none = subject.view().groups(None, Some(&[])).await;
    assert_eq!(none.expect("store call"), Groups::default());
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
        canary: 0,
        rate: 3,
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
    assert_eq!(first.expect("store call"), 6, "two seconds' worth");

    let next = subject.operator().advance(100).await;
    let allowed = 3.0 * begun.elapsed().as_secs_f64();
    assert!(f64::from(next.expect("store call")) <= allowed);
}
