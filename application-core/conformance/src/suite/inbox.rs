//! Cases for the [`Inbox`] port, and for operator actions on held records.
//!
//! The handler of the inbox under test (`subject`) records each event's id as its effect, and fails
//! for the id `bad` until `mend` is called. `subject.acts()` counts audited operator actions.
//!
//! A held record and the later records of its key are both answered with `Stored`. The *purge
//! horizon* is the time up to which `forget` has deleted inbox rows.
//!
//! `event("e-1", "k", 1)` is the event `e-1` with the ordering key `k` at offset 1.

use super::InboxSubject;
use super::helpers::{action_context, command};
use application_core::inbox::ports::{
    ApplyError, Consumer, Headers, HoldOutcome, Inbox, Received, Record,
};
use application_core::operator::ports::{
    ActionContext, AuditFilter, Hold, OperatorAction, Refusal, ResumeRequest,
};
use domain_core::hashing::envelope_sha256;
use domain_core::identity::{
    AggregateId, AggregateIdentity, AggregateOrder, AggregateSequence, AggregateType, ConsumerId,
    ContractId, CorrelationId, EventId, EventIndex, PayloadVersion, TenantId,
};
use domain_core::inbox::{Answer, Resume, Trouble, TroubleClass};
use domain_core::instant::OccurredAt;
use std::sync::Arc;
use std::time::Duration;

/// A limit on stored or listed records that no case reaches.
const NO_LIMIT: u32 = 1_000;

/// A consumer with this name, in effect generation 0. A new generation applies events again.
pub fn consumer(id: &str) -> Consumer {
    Consumer { id: ConsumerId::parse(id).expect("valid"), effect_generation: 0 }
}

/// An event at an offset of partition 0. `key` is its ordering key.
pub fn event(id: &str, key: &str, offset: i64) -> Received {
    let value = format!("{id} {key}").into_bytes();
    Received {
        envelope_sha256: *envelope_sha256(&value).as_bytes(),
        record: Record {
            topic: "shop.events".into(),
            partition: 0,
            offset,
            key: Some(key.as_bytes().to_vec()),
            value,
            headers: Headers { id: Some(id.to_owned()), ..Headers::default() },
            timestamp: None,
        },
        event_id: EventId::parse(id).expect("valid"),
        contract_id: ContractId::parse("shop.order.placed").expect("valid"),
        payload_version: PayloadVersion::new(1).expect("valid"),
        aggregate: AggregateIdentity::new(
            AggregateType::parse("order").expect("valid"),
            AggregateId::parse(key).expect("valid"),
        ),
        order: AggregateOrder::new(
            AggregateSequence::new(offset).expect("valid"),
            EventIndex::new(0).expect("valid"),
        ),
        occurred_at: OccurredAt::from_epoch_millis(0).expect("valid"),
        correlation_id: CorrelationId::parse("c").expect("valid"),
        causation_id: None,
        tenant_id: None,
        payload: 0..0,
    }
}

async fn apply(inbox: &dyn Inbox, events: &[Received]) -> Vec<Answer> {
    let events: Vec<_> = events.iter().cloned().map(Arc::new).collect();
    inbox.apply(&events).await.expect("applied")
}

/// Applies a batch that must fail, and returns the error.
async fn apply_expecting_error(inbox: &dyn Inbox, events: &[Received]) -> ApplyError {
    let events: Vec<_> = events.iter().cloned().map(Arc::new).collect();
    inbox.apply(&events).await.expect_err("refused")
}

async fn hold(inbox: &dyn Inbox, event: &Received) -> HoldOutcome {
    let failure = Trouble::new(TroubleClass::HandlerFailed, "it is bad");
    inbox.hold(&event.record, &failure).await.expect("an answer")
}

async fn list_holds(subject: &dyn InboxSubject) -> Vec<Hold> {
    subject.view().holds(None, NO_LIMIT).await.expect("read")
}

fn decision(hold: &Hold, how: Resume) -> OperatorAction {
    OperatorAction::Resume(ResumeRequest {
        record: hold.record.clone(),
        row_version: hold.row_version,
        how,
    })
}

/// Retries or skips a held record, and checks that repeating the command returns the same outcome.
async fn resume(subject: &dyn InboxSubject, hold: &Hold, how: Resume) -> Result<(), Refusal> {
    let (id, action) = (command(), decision(hold, how));
    let done = subject.operator().perform(&id, &action_context(), &action).await;
    let done = done.expect("an answer")?;
    let repeated = subject.operator().perform(&id, &action_context(), &action).await;
    let repeated = repeated.expect("an answer")?;
    assert!(repeated.again);
    assert_eq!(repeated.outcome, done.outcome);
    Ok(())
}

/// Applies released records until none remain, and returns the answers. `events` supplies the
/// decoded event of each record.
async fn apply_released(inbox: &dyn Inbox, events: &[Received]) -> Vec<Answer> {
    let mut answers = Vec::new();
    loop {
        let released = inbox.released("shop.events", 0).await.expect("read");
        if released.is_empty() {
            return answers;
        }
        for record in released {
            let event = events.iter().find(|event| event.record == record);
            let event = event.expect("the record is as it was stored").clone();
            answers.extend(apply(inbox, &[event]).await);
        }
    }
}

/// A batch's effects and inbox rows commit atomically.
pub async fn commits_effects_and_inbox_rows_atomically(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    let (one, bad, two) = (event("e-1", "k", 1), event("bad", "k", 2), event("e-2", "l", 3));
    let refused = apply_expecting_error(&*inbox, &[one.clone(), bad, two.clone()]).await;
    assert!(
        matches!(&refused, ApplyError::Failed(failure) if failure.class == TroubleClass::HandlerFailed),
        "{refused:?}"
    );
    assert!(subject.effects().await.is_empty());

    let batch = [one.clone(), two.clone(), one];
    let wanted = [Answer::Applied, Answer::Applied, Answer::Duplicate];
    assert_eq!(apply(&*inbox, &batch).await, wanted);
    assert_eq!(apply(&*inbox, &[two]).await, [Answer::Duplicate]);
    assert_eq!(subject.effects().await, ["e-1", "e-2"]);
}

/// Events are deduplicated by consumer, effect generation, tenant and event id.
pub async fn deduplicates_by_consumer_generation_tenant_and_id(subject: &dyn InboxSubject) {
    let first = event("e-1", "k", 1);
    let mut of_tenant = first.clone();
    of_tenant.tenant_id = Some(TenantId::parse("acme").expect("valid"));

    let next_generation = Consumer { effect_generation: 1, ..consumer("a") };
    for (consumer, event) in [
        (&consumer("a"), &first),
        (&consumer("b"), &first),
        (&next_generation, &first),
        (&consumer("a"), &of_tenant),
    ] {
        let inbox = subject.inbox(consumer, NO_LIMIT);
        let event = std::slice::from_ref(event);
        assert_eq!(apply(&*inbox, event).await, [Answer::Applied]);
        assert_eq!(apply(&*inbox, event).await, [Answer::Duplicate]);
    }
    assert_eq!(subject.effects().await.len(), 4);
}

/// A known id with different content is a collision, not a duplicate.
pub async fn same_id_with_different_content_collides(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    let first = event("e-1", "k", 1);
    apply(&*inbox, std::slice::from_ref(&first)).await;
    let mut other = first;
    // Another hash stands for different content.
    other.envelope_sha256[0] ^= 1;

    let refused = apply_expecting_error(&*inbox, &[event("e-2", "k", 2), other]).await;
    assert!(
        matches!(&refused, ApplyError::Failed(failure) if failure.class == TroubleClass::IdentityCollision),
        "{refused:?}"
    );
    assert_eq!(subject.effects().await, ["e-1"]);
}

/// Concurrent deliveries of a new event apply it once.
pub async fn concurrent_deliveries_apply_once(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    let events: Vec<_> = (1..=20).map(|n| event(&format!("e-{n}"), "k", n)).collect();
    let racing = (0..4).map(|_| apply(&*inbox, &events));
    let answers = futures_util::future::join_all(racing).await.concat();
    let applied = answers.iter().filter(|answer| **answer == Answer::Applied);
    assert_eq!(applied.count(), events.len());
    let order: Vec<_> = events.iter().map(|event| event.event_id.to_string()).collect();
    assert_eq!(subject.effects().await, order);
}

/// A held record blocks only its own key. After a retry, the key's records are applied in order.
pub async fn held_record_blocks_only_its_key(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    let bad = event("bad", "k", 1);
    let later = [event("e-2", "k", 2), event("e-3", "l", 3), event("e-4", "k", 4)];
    assert_eq!(hold(&*inbox, &bad).await, HoldOutcome::Stored);

    let wanted = [Answer::Stored, Answer::Applied, Answer::Stored];
    assert_eq!(apply(&*inbox, &later).await, wanted);
    // The offset was not committed, so the records are redelivered.
    assert_eq!(apply(&*inbox, std::slice::from_ref(&bad)).await, [Answer::Stored]);
    assert_eq!(apply(&*inbox, &later[..1]).await, [Answer::Stored]);
    assert_eq!(subject.effects().await, ["e-3"]);
    assert!(inbox.released("shop.events", 0).await.expect("read").is_empty());

    let listed = list_holds(subject).await;
    let [held] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!(held.record.offset, 1);
    assert_eq!(held.event_id.as_deref(), Some("bad"));
    assert_eq!(held.behind, 2, "e-2 and e-4 are queued");
    // The format is consumer:topic:partition:offset.
    assert_eq!(held.record.to_string(), "a:shop.events:0:1");

    let same = subject.view().holds(Some(&held.record), NO_LIMIT).await;
    assert_eq!(same.expect("read"), listed);
    let all = [&[bad.clone()][..], &later].concat();
    assert_eq!(resume(subject, held, Resume::Retry).await, Ok(()));

    // A second retry of the same row version is rejected, and is not audited.
    let second_retry = resume(subject, held, Resume::Retry).await;
    assert_eq!(second_retry, Err(Refusal::NotHeld));
    assert_eq!(subject.acts().await, 1);

    // The handler still fails, so the record is held again.
    apply_expecting_error(&*inbox, std::slice::from_ref(&bad)).await;
    hold(&*inbox, &bad).await;
    assert!(apply_released(&*inbox, &all).await.is_empty());

    let held_again = &list_holds(subject).await[0];
    let stale = resume(subject, held, Resume::Retry).await;
    assert_eq!(stale, Err(Refusal::HeldAgain(held_again.row_version)));

    subject.mend();
    assert_eq!(resume(subject, held_again, Resume::Retry).await, Ok(()));
    // A new record is stored behind the released ones.
    let last = event("e-5", "k", 5);
    assert_eq!(apply(&*inbox, std::slice::from_ref(&last)).await, [Answer::Stored]);

    let all = [all, vec![last]].concat();
    assert_eq!(apply_released(&*inbox, &all).await, [Answer::Applied; 4]);
    assert_eq!(subject.effects().await, ["e-3", "bad", "e-2", "e-4", "e-5"]);
    assert!(list_holds(subject).await.is_empty());
    assert_eq!(apply(&*inbox, &[event("e-6", "k", 6)]).await, [Answer::Applied]);
}

/// Adding partitions can move a key to another partition. Its records stay in order across both.
pub async fn held_key_keeps_its_order_across_partitions(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    let (old_partition, new_partition) = (3, 1);
    let event_at = |id, partition, offset| {
        let mut event = event(id, "k", offset);
        event.record.partition = partition;
        event
    };

    let released_offsets = async |partition| {
        let released = inbox.released("shop.events", partition).await;
        let released = released.expect("read").into_iter();
        released.map(|record| record.offset).collect::<Vec<_>>()
    };

    let bad = event_at("bad", old_partition, 7);
    let second = event_at("e-2", old_partition, 8);
    let moved = event_at("e-3", new_partition, 0);
    hold(&*inbox, &bad).await;

    // Both later records are queued, once, although they are delivered twice.
    let behind = [second.clone(), moved.clone()];
    for _ in 0..2 {
        for event in &behind {
            let answers = apply(&*inbox, std::slice::from_ref(event)).await;
            assert_eq!(answers, [Answer::Stored]);
        }
        assert!(released_offsets(new_partition).await.is_empty());
        assert!(released_offsets(old_partition).await.is_empty());
    }

    let held = &list_holds(subject).await[0];
    assert_eq!(held.behind, 2);
    subject.mend();
    assert_eq!(resume(subject, held, Resume::Retry).await, Ok(()));

    // Another key in the old partition is held and released too.
    let others =
        [event_at("bad", old_partition, 4), event_at("e-4", old_partition, 5)].map(|mut event| {
            event.record.key = Some(b"other".to_vec());
            event
        });
    hold(&*inbox, &others[0]).await;

    let _ = apply(&*inbox, &others[1..]).await;
    let all = list_holds(subject).await;
    let other = all.iter().find(|hold| !hold.released);
    let other = other.expect("the other key's");
    assert_eq!(resume(subject, other, Resume::Retry).await, Ok(()));

    // The keys take turns: first the offsets 7 and 4, then the records that are queued behind them.
    assert_eq!(released_offsets(new_partition).await, [0]);
    assert_eq!(released_offsets(old_partition).await, [7, 4, 8, 5], "the first of each key");

    // The moved record is applied only after its predecessors in the old partition.
    let early = apply(&*inbox, std::slice::from_ref(&moved)).await;
    assert_eq!(early, [Answer::Stored], "two come before it");
    assert_eq!(apply(&*inbox, &[bad, second]).await, [Answer::Applied; 2]);
    assert_eq!(apply(&*inbox, &[moved]).await, [Answer::Applied]);
    assert_eq!(subject.effects().await, ["bad", "e-2", "e-3"]);
}

/// Skipping needs an approval, and also removes the record's duplicates.
pub async fn skip_needs_approval_and_removes_duplicates(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    let bad = event("bad", "k", 1);
    let mut copy = bad.clone();
    copy.record.offset = 3;
    let next = event("e-2", "k", 2);
    hold(&*inbox, &bad).await;
    apply(&*inbox, &[next.clone(), copy]).await;

    // A record can still be skipped after it was released for a retry.
    let held = &list_holds(subject).await[0];
    assert_eq!(resume(subject, held, Resume::Retry).await, Ok(()));

    let held = &list_holds(subject).await[0];
    let unapproved = ActionContext { approval: None, ..action_context() };
    let skip = decision(held, Resume::Skip);
    let refused = subject.operator().perform(&command(), &unapproved, &skip).await;
    assert_eq!(refused.expect("an answer"), Err(Refusal::NoApproval));
    assert_eq!(subject.acts().await, 1, "only the retry was audited");
    assert_eq!(resume(subject, held, Resume::Skip).await, Ok(()));
    assert_eq!(apply_released(&*inbox, &[next]).await, [Answer::Applied]);
    assert!(list_holds(subject).await.is_empty());

    // The audit log can be searched by the event's id.
    let about = AuditFilter { subject: Some("bad".to_owned()), ..AuditFilter::default() };
    let rows = subject.view().audit(&about, None, 10).await;
    let rows = rows.expect("an answer");
    let acts: Vec<_> = rows.iter().map(|row| &*row.entry.act).collect();
    assert_eq!(acts, ["retry_held_record", "skip_held_record"]);

    // A redelivery of the skipped event is a duplicate.
    subject.mend();
    assert_eq!(apply(&*inbox, &[bad]).await, [Answer::Duplicate]);
    assert_eq!(subject.effects().await, ["e-2"]);
}

/// A released record counts as held and can be retried again.
/// A queued record is neither listed nor retried.
pub async fn each_record_state_is_listed_and_retried_alike(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    hold(&*inbox, &event("released", "k", 1)).await;
    let first = list_holds(subject).await.remove(0);
    assert_eq!(resume(subject, &first, Resume::Retry).await, Ok(()));

    hold(&*inbox, &event("held", "l", 2)).await;
    apply(&*inbox, &[event("queued", "l", 3)]).await;

    let listed = list_holds(subject).await;
    let due = inbox.released("shop.events", 0).await.expect("read");
    struct Case {
        offset: i64,
        listed_as_released: Option<bool>,
        is_due: bool,
        retried: Result<(), Refusal>,
    }

    for Case { offset, listed_as_released, is_due, retried } in [
        Case { offset: 1, listed_as_released: Some(true), is_due: true, retried: Ok(()) },
        Case { offset: 2, listed_as_released: Some(false), is_due: false, retried: Ok(()) },
        Case { offset: 3, listed_as_released: None, is_due: false, retried: Err(Refusal::NotHeld) },
    ] {
        let found = listed.iter().find(|hold| hold.record.offset == offset);
        assert_eq!(found.map(|hold| hold.released), listed_as_released);
        assert_eq!(due.iter().any(|record| record.offset == offset), is_due);

        // The queued record is not listed, so its request is built from another record's entry.
        let mut target = found.unwrap_or(&first).clone();
        target.record.offset = offset;
        assert_eq!(resume(subject, &target, Resume::Retry).await, retried);
    }
}

/// Storage for held records is bounded, and a full store keeps its existing records.
pub async fn bounds_the_stored_records(subject: &dyn InboxSubject) {
    let storage_limit = 2;
    let inbox = subject.inbox(&consumer("a"), storage_limit);
    let bad = event("bad", "k", 1);
    assert_eq!(hold(&*inbox, &bad).await, HoldOutcome::Stored);
    apply(&*inbox, &[event("e-2", "k", 2)]).await;

    // The storage is full, which affects only records that would have to be stored.
    let third = event("e-3", "k", 3);
    let full = apply_expecting_error(&*inbox, std::slice::from_ref(&third)).await;
    assert!(matches!(full, ApplyError::Full), "{full:?}");
    assert_eq!(hold(&*inbox, &third).await, HoldOutcome::Full);
    assert_eq!(hold(&*inbox, &bad).await, HoldOutcome::Stored, "the record is already stored");
    assert_eq!(apply(&*inbox, &[event("e-4", "l", 4)]).await, [Answer::Applied]);
}

/// Old inbox rows are purged in bounded steps.
pub async fn purges_old_rows_in_steps(subject: &dyn InboxSubject) {
    const DAY: Duration = Duration::from_hours(24);
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    apply(&*inbox, &[1, 2, 3].map(|n| event(&format!("e-{n}"), "k", n))).await;
    subject.pass(DAY).await;
    let new = event("e-4", "k", 4);
    apply(&*inbox, std::slice::from_ref(&new)).await;

    // The three old rows go in steps of at most two, and the new row stays.
    let forget = async |limit| inbox.forget(DAY / 2, limit).await.expect("forgotten");
    assert_eq!([forget(2).await, forget(2).await, forget(2).await], [2, 1, 0]);
    assert_eq!(apply(&*inbox, &[new]).await, [Answer::Duplicate]);
}

/// An event older than the purge horizon is not applied, because it may be a duplicate. This also
/// holds during a purge. An operator can override it with a retry.
pub async fn does_not_apply_events_older_than_the_purge_horizon(subject: &dyn InboxSubject) {
    const DAY: Duration = Duration::from_hours(24);
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    let old = |n: i64| {
        let mut event = event(&format!("e-{n}"), "k", n);
        event.record.timestamp = Some(0);
        event
    };
    for n in 1..=20 {
        assert_eq!(apply(&*inbox, &[old(n)]).await, [Answer::Applied]);
    }

    subject.pass(DAY).await;

    // While the rows are purged, each redelivery is either recognized or rejected as too old.
    let redeliver = async {
        for n in 1..=20 {
            match inbox.apply(&[Arc::new(old(n))]).await {
                Ok(answers) => assert_eq!(answers, [Answer::Duplicate]),
                Err(ApplyError::Failed(failure)) => {
                    assert_eq!(failure.class, TroubleClass::Forgotten);
                }
                Err(error) => panic!("{error:?}"),
            }
        }
    };

    let forget = async { while inbox.forget(DAY / 2, 1).await.expect("forgotten") > 0 {} };
    futures_util::future::join(redeliver, forget).await;
    assert_eq!(subject.effects().await.len(), 20);

    // An old event that was never applied is indistinguishable from a purged one.
    let lost = old(21);
    let refused = apply_expecting_error(&*inbox, std::slice::from_ref(&lost)).await;
    assert!(
        matches!(&refused, ApplyError::Failed(failure) if failure.class == TroubleClass::Forgotten),
        "{refused:?}"
    );

    hold(&*inbox, &lost).await;
    let held = &list_holds(subject).await[0];
    assert_eq!(resume(subject, held, Resume::Retry).await, Ok(()));

    let released = event("e-21", "k", 21);
    assert_eq!(apply_released(&*inbox, &[released]).await, [Answer::Applied]);
    // A record newer than the purge horizon is applied.
    let mut new = event("e-22", "k", 22);
    new.record.timestamp = Some(i64::MAX);
    assert_eq!(apply(&*inbox, &[new]).await, [Answer::Applied]);
}

/// A recreated topic gives old offsets to new records. Both records are kept.
pub async fn reused_offset_does_not_replace_a_stored_record(subject: &dyn InboxSubject) {
    let inbox = subject.inbox(&consumer("a"), NO_LIMIT);
    hold(&*inbox, &event("old", "k", 1)).await;
    assert_eq!(apply(&*inbox, &[event("new", "k", 1)]).await, [Answer::Stored]);
    resume(subject, &list_holds(subject).await[0], Resume::Retry).await.expect("released");
    let stored = inbox.released("shop.events", 0).await.expect("an answer");
    let ids: Vec<_> = stored.iter().map(|record| record.headers.id.as_deref()).collect();
    assert_eq!(ids, [Some("old"), Some("new")]);
}
