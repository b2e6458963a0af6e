//! Counts and lists of unresolved events.

use super::fence;
use crate::suite::hand::{Worker, commit, commit_one, dispose, park, refused, story, trouble};
use crate::suite::{Append, StoreSubject};
use application_core::operator::ports::{EventSummary, Fence, Filter};
use application_core::relay::ports::WriteOutcome;
use domain_core::failure::FailureClass;
use domain_core::hashing::PartitionKey;
use domain_core::identity::{AggregateId, ContractId, LogicalDestinationId, TenantId, TenantScope};
use domain_core::trouble::{Disposition, State};

/// The outbox as a whole counts everything that is not resolved, up to what is enough.
pub async fn the_backlog_counts_what_is_unresolved(subject: &dyn StoreSubject) {
    let backlog = async |enough| {
        let standing = subject.view().outbox(enough).await;
        let standing = standing.expect("the store answers");
        let backlog = standing.backlog;
        (backlog.unresolved, standing.in_trouble(), backlog.oldest)
    };
    assert_eq!(backlog(10).await, (0, 0, None));
    let events = commit(subject, &["a"; 4].map(Append::order)).await;
    let oldest = story(subject, &events[0].id).await.created_at;
    assert_eq!(backlog(10).await, (4, 0, Some(oldest)));
    assert_eq!(backlog(2).await.0, 2);
    let worker = Worker::alone(subject).await;
    let read = worker.read(events[0].lane).await;
    worker.deliver(1, &read, &[events[0].position]).await;
    let read = worker.read(events[0].lane).await;
    worker.write_one(trouble(&read, events[1].position)).await;
    worker.write_one(park(&read, &[events[2].position])).await;
    let (unresolved, in_trouble, _) = backlog(10).await;
    assert_eq!(
        (unresolved, in_trouble),
        (3, 1),
        "one waits, one is parked, one is in trouble"
    );
    let standing = subject.view().outbox(10).await.expect("the store answers");
    assert_eq!((standing.held, standing.scopes), (0, 1));
}

/// Whoever looks for events in trouble finds those that fit, a page at a time, with what they keep back.
pub async fn events_in_trouble_are_found_by_what_they_are(subject: &dyn StoreSubject) {
    let tenant = TenantId::parse("acme").expect("valid");
    let mut appends = ["a", "b", "c"].map(Append::order).to_vec();
    appends.push(Append::tag("d"));
    appends.push(Append::order("a"));
    appends[2].tenant_id = Some(tenant.to_string());
    let events = commit(subject, &appends).await;
    let worker = Worker::alone(subject).await;
    for event in &events[..4] {
        worker.give_up(event.lane, event.position).await;
    }
    let behind = worker.read(events[4].lane).await;
    worker.write_one(park(&behind, &[events[4].position])).await;
    dispose(subject, &events[1], Disposition::Hold)
        .await
        .expect("it is in trouble");

    let find = async |filter: &Filter| {
        let (mut found, mut after) = (Vec::new(), Some(0));
        while let Some(from) = after {
            let page = subject.view().events(filter, from, 2).await;
            let page = page.expect("the store answers");
            assert!(page.events.len() <= 2 && page.next.is_none_or(|next| next > from));
            found.extend(page.events);
            after = page.next;
        }
        found
    };
    let which = async |filter| {
        let found = find(&filter).await;
        let number = |one: &EventSummary| events.iter().position(|event| event.id == one.event_id);
        found.iter().filter_map(number).collect::<Vec<_>>()
    };
    let all = Filter::default();
    assert_eq!(which(all.clone()).await, [0, 1, 2, 3]);
    let first = find(&all).await.remove(0);
    let told = story(subject, &events[0].id).await;
    assert_eq!((first.blocks, first.standing), (1, told.standing));
    assert_eq!(
        (first.key, first.destination, first.tenant),
        (told.key, told.destination, told.tenant)
    );
    assert_eq!(first.aggregate, told.aggregate);
    assert_eq!(first.failure, Some(refused()));
    let groups = subject.view().groups(None, None).await;
    let groups = groups.expect("the store answers").groups.into_iter();
    let groups: Vec<_> = groups.map(|one| (one.count, one.blocks)).collect();
    assert_eq!(groups, [(3, 1), (1, 0)], "one cause at each contract");
    let destination = |name| Some(vec![LogicalDestinationId::parse(name).expect("valid")]);
    for (filter, expected) in [
        (
            Filter {
                state: Some(State::Hold),
                ..all.clone()
            },
            vec![1],
        ),
        (
            Filter {
                class: Some(FailureClass::RecordRefused),
                destinations: destination("shop-events"),
                ..all.clone()
            },
            vec![0, 1, 2],
        ),
        (
            Filter {
                class: Some(FailureClass::TooOld),
                ..all.clone()
            },
            vec![],
        ),
        (
            Filter {
                contract: ContractId::parse("shop.customer.tagged").ok(),
                ..all.clone()
            },
            vec![3],
        ),
        (
            Filter {
                tenants: Some(vec![TenantScope::of(&tenant)]),
                ..all.clone()
            },
            vec![2],
        ),
        (
            Filter {
                tenants: Some(Vec::new()),
                ..all.clone()
            },
            vec![],
        ),
        (
            Filter {
                aggregate: AggregateId::parse("b").ok(),
                ..all.clone()
            },
            vec![1],
        ),
        (
            Filter {
                aggregate: AggregateId::parse("b").ok(),
                state: Some(State::Exhausted),
                ..all.clone()
            },
            vec![],
        ),
        (
            Filter {
                before: Some(told.created_at),
                ..all.clone()
            },
            vec![],
        ),
    ] {
        assert_eq!(which(filter.clone()).await, expected, "{filter:?}");
    }
}

/// An aggregate stands still because of an event in trouble, or since an operator keeps it back. Each is told once.
pub async fn scopes_that_stand_still_are_told_by_their_first_event(subject: &dyn StoreSubject) {
    let aggregates = ["a", "b", "a", "b", "c", "a"].map(Append::order);
    let events = commit(subject, &aggregates).await;
    let unordered = commit_one(subject, Append::tag("d")).await;
    let worker = Worker::alone(subject).await;
    let key = PartitionKey::derive("system", "shop-events", "order", "b");
    let scope = Fence::Scope(key.clone());
    assert_eq!(fence(subject, &scope, true).await, Ok(()));
    worker.give_up(events[0].lane, events[0].position).await;
    worker.give_up(unordered.lane, unordered.position).await;
    for event in [&events[1], &events[2]] {
        let read = worker.read(event.lane).await;
        let parked = read.events.iter().filter(|one| one.blocked);
        let parked: Vec<_> = parked.map(|one| one.event.position).collect();
        if !parked.is_empty() {
            assert_eq!(
                worker.write_one(park(&read, &parked)).await,
                WriteOutcome::Done
            );
        }
    }
    let scopes = async |destination: Option<&str>, after, limit| {
        let only = destination.map(|name| [LogicalDestinationId::parse(name).expect("valid")]);
        let only = only.as_ref().map(<[_; 1]>::as_slice);
        let page = subject.view().scopes(only, None, after, limit).await;
        let page = page.expect("the store answers");
        let told = page.events.into_iter().map(|one| {
            assert_eq!(one.failure.is_some(), one.standing.state.is_trouble());
            (one.aggregate, one.standing.state, one.blocks)
        });
        (told.collect::<Vec<_>>(), page.next)
    };
    let a = ("order a".to_owned(), State::Exhausted, 2);
    let b = ("order b".to_owned(), State::Ready, 1);
    let both = vec![a.clone(), b.clone()];
    assert_eq!(scopes(None, 0, 10).await, (both.clone(), None));
    assert_eq!(scopes(Some("shop-events"), 0, 10).await, (both, None));
    assert_eq!(scopes(Some("customer-events"), 0, 10).await, (vec![], None));
    let (first, next) = scopes(None, 0, 1).await;
    assert_eq!((first, next), (vec![a], Some(events[0].position)));
    let (second, _) = scopes(None, events[0].position, 1).await;
    assert_eq!(second, [b]);
    assert_eq!(fence(subject, &scope, false).await, Ok(()));
    assert_eq!(scopes(None, events[0].position, 10).await, (vec![], None));
}
