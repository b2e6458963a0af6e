//! Checks that a [`RetryStore`] keeps a key's later records behind one that is in backoff, while
//! other keys continue.
//!
//! A failure with a delay schedules a retry. One without a delay *holds* its record until an
//! operator acts, or until `reopen` ends the holds of an outage. An attempt answers `Stored` if the
//! record was queued behind an earlier one of its key. A record's `scope` is its ordering key, and
//! all records are in partition 0 of `TOPIC`.

use super::inbox::event;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, HoldOutcome, Inbox, Received, Record, Response, RetryStore,
};
use domain_core::inbox::schedule::{FailureKind, Retry};
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::sync::Arc;
use std::time::Duration;

const TOPIC: &str = "shop.events";
const HOUR: Duration = Duration::from_secs(3_600);

/// The number of failed attempts that each retry records.
const ATTEMPTS: u32 = 2;

/// A stored record that is ready for an attempt.
#[derive(Debug, PartialEq)]
struct Due {
    offset: i64,
    /// `None` if the record has never failed.
    attempts: Option<u32>,
}

/// Takes an empty inbox that stores up to three records and whose receiver accepts every event.
pub async fn keeps_backoff_and_order_per_key(inbox: &(impl Inbox + RetryStore)) {
    // An id's letter is the event's key, so `a2` is the second event of key `a`.
    let [a1, a2, b1, c1, a3] = [("a1", 1), ("a2", 2), ("b1", 3), ("c1", 4), ("a3", 5)]
        .map(|(id, offset)| Arc::new(event(id, &id[..1], offset)));
    let failure = Trouble::new(TroubleClass::HandlerFailed, "503");
    let store_failure = async |event: &Received, retry: Option<Retry>| {
        let response = None;
        inbox.store_failure(&event.record, &failure, response, retry).await.expect("an answer")
    };
    let retry_in = |delay| Some(Retry { attempts: ATTEMPTS, delay });
    let no_retry = None;

    let due_except = async |keys: &[Vec<u8>]| -> Vec<Due> {
        let (partition, limit) = (0, 10);
        let due = inbox.due(TOPIC, partition, keys, limit).await.expect("an answer");
        due.iter().map(|due| Due { offset: due.record.offset, attempts: due.attempts }).collect()
    };
    let try_attempt =
        async |event: &Arc<Received>| inbox.attempt(event, AttemptInfo::first(event)).await;
    let attempt = async |event| try_attempt(event).await.expect("an answer");

    // `a1` is in backoff with `a2` queued behind it, and `b1` is held.
    assert_eq!(store_failure(&a1, retry_in(HOUR)).await, HoldOutcome::Stored);
    assert_eq!(attempt(&a2).await, Answer::Stored);
    assert_eq!(store_failure(&b1, no_retry).await, HoldOutcome::Stored);
    assert_eq!(due_except(&[]).await, [], "one key is in backoff and one is held");

    // Three records are stored, so no further one fits. An event of another key still succeeds.
    assert_eq!(store_failure(&c1, retry_in(HOUR)).await, HoldOutcome::Full);
    assert!(matches!(try_attempt(&a3).await.expect_err("full").error, ApplyError::Full));
    assert_eq!(attempt(&c1).await, Answer::Applied);

    // Once the backoff of `a1` has ended, its key's records are due, and are applied in order.
    assert_eq!(store_failure(&a1, retry_in(Duration::ZERO)).await, HoldOutcome::Stored);
    let retried = Due { offset: a1.record.offset, attempts: Some(ATTEMPTS) };
    let queued = Due { offset: a2.record.offset, attempts: None };
    assert_eq!(due_except(&[]).await, [retried, queued]);
    let key_a = a1.record.scope();
    assert_eq!(due_except(&[key_a]).await, []);
    assert_eq!(attempt(&a2).await, Answer::Stored, "it cannot overtake");
    assert_eq!([attempt(&a1).await, attempt(&a2).await], [Answer::Applied; 2]);
    assert_eq!(attempt(&a1).await, Answer::Duplicate);

    // A known id with other content is not a duplicate.
    let (other_key, next_offset) = ("other", 6);
    let same_id = Arc::new(event("a1", other_key, next_offset));
    let collision = try_attempt(&same_id).await.expect_err("a collision");
    assert!(
        matches!(collision.error, ApplyError::Failed(failure) if failure.class == TroubleClass::IdentityCollision)
    );

    // The hold of `b1` falls within an outage of the last hour, so it ends.
    inbox.reopen(TOPIC, HOUR).await.expect("an answer");
    assert_eq!(due_except(&[]).await, [Due { offset: b1.record.offset, attempts: Some(0) }]);

    // A discarded record is no longer due.
    inbox.discard(&b1.record).await.expect("an answer");
    assert_eq!(due_except(&[]).await, []);

    // An outage does not end the hold of a record that its handler has given up.
    let given_up =
        Response { status: Response::WORKER, kind: FailureKind::Final, excerpt: String::new() };
    inbox.store_failure(&b1.record, &failure, Some(&given_up), no_retry).await.expect("an answer");
    inbox.reopen(TOPIC, HOUR).await.expect("an answer");
    assert_eq!(due_except(&[]).await, []);

    // A postponed record waits, is due without a failure, and still has its time.
    let record = Record { timestamp: Some(1_000), ..event("d1", "d", 7).record };
    let postpone = async |delay| inbox.postpone(&record, delay, HOUR).await.expect("an answer");
    assert_eq!(postpone(HOUR).await, HoldOutcome::Stored);
    assert_eq!(due_except(&[]).await, []);
    assert_eq!(postpone(Duration::ZERO).await, HoldOutcome::Stored);
    let due = inbox.due(TOPIC, 0, &[], 10).await.expect("an answer");
    let due = Vec::from_iter(due.iter().map(|due| (due.attempts, due.record_time)));
    assert_eq!(due, [(None, record.timestamp)]);
}
