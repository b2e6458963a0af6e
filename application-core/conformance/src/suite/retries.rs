//! Checks that a [`RetryStore`] keeps a key's later records behind one that is in backoff, while
//! other keys continue.
//!
//! A failure with a delay schedules a retry. One without a delay *holds* its record until an
//! operator acts, or until `reopen` ends the holds of an outage. An attempt answers `Stored` if the
//! record was queued behind an earlier one of its key.

use super::inbox::event;
use application_core::inbox::ports::{ApplyError, HoldOutcome, Inbox, Received, RetryStore};
use domain_core::inbox::schedule::Retry;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::sync::Arc;
use std::time::Duration;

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
    let fail = async |event: &Received, delay: Option<Duration>| {
        let retry = delay.map(|delay| Retry { attempts: ATTEMPTS, delay });
        inbox.store_failure(&event.record, &failure, None, retry).await.expect("an answer")
    };

    let due_except = async |keys: &[Vec<u8>]| -> Vec<Due> {
        let (partition, limit) = (0, 10);
        let due = inbox.due("shop.events", partition, keys, limit).await.expect("an answer");
        due.iter().map(|due| Due { offset: due.record.offset, attempts: due.attempts }).collect()
    };
    let attempt = async |event| inbox.attempt(event).await.expect("an answer");

    assert_eq!(fail(&a1, Some(HOUR)).await, HoldOutcome::Stored);
    assert_eq!(attempt(&a2).await, Answer::Stored);
    assert_eq!(fail(&b1, None).await, HoldOutcome::Stored);
    assert_eq!(due_except(&[]).await, [], "one key is in backoff and one is held");

    // Three records are stored, so no further one fits. An event of another key still succeeds.
    assert_eq!(fail(&c1, Some(HOUR)).await, HoldOutcome::Full);
    assert!(matches!(inbox.attempt(&a3).await.expect_err("full").error, ApplyError::Full));
    assert_eq!(attempt(&c1).await, Answer::Applied);

    // Once the backoff of `a1` has ended, its key's records are due, and are applied in order.
    assert_eq!(fail(&a1, Some(Duration::ZERO)).await, HoldOutcome::Stored);
    let retried = Due { offset: a1.record.offset, attempts: Some(ATTEMPTS) };
    let queued = Due { offset: a2.record.offset, attempts: None };
    assert_eq!(due_except(&[]).await, [retried, queued]);
    let key_a = a1.record.scope();
    assert_eq!(due_except(&[key_a]).await, []);
    assert_eq!(attempt(&a2).await, Answer::Stored, "it cannot overtake");
    assert_eq!([attempt(&a1).await, attempt(&a2).await], [Answer::Applied; 2]);
    assert_eq!(attempt(&a1).await, Answer::Duplicate);

    // A known id with other content is not a duplicate.
    let collision =
        inbox.attempt(&Arc::new(event("a1", "other", 6))).await.expect_err("a collision");
    assert!(
        matches!(collision.error, ApplyError::Failed(failure) if failure.class == TroubleClass::IdentityCollision)
    );

    // The hold of `b1` falls within an outage of the last hour, so it ends.
    inbox.reopen("shop.events", HOUR).await.expect("an answer");
    assert_eq!(due_except(&[]).await, [Due { offset: b1.record.offset, attempts: Some(0) }]);
    inbox.discard(&b1.record).await.expect("an answer");
    assert_eq!(due_except(&[]).await, []);
}
