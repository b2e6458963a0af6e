//! Checks that a [`RetryStore`] keeps a key's later records behind one that is in backoff, while
//! other keys continue. Event `a2` is the second of key `a`. A failure without a delay holds its
//! record, and `reopen` ends such holds after an outage. `due` lists the records to attempt now, as
//! (offset, failed attempts).

use super::inbox::event;
use application_core::inbox::ports::{ApplyError, HoldOutcome, Inbox, Received, RetryStore};
use domain_core::inbox::schedule::Retry;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use std::sync::Arc;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);

/// Takes an empty inbox that stores up to three records and whose receiver accepts every event.
pub async fn keeps_backoff_and_order_per_key(inbox: &(impl Inbox + RetryStore)) {
    let [a1, a2, b1, c1, a3] = [("a1", 1), ("a2", 2), ("b1", 3), ("c1", 4), ("a3", 5)]
        .map(|(id, offset)| Arc::new(event(id, &id[..1], offset)));
    let failure = Trouble::new(TroubleClass::HandlerFailed, "503");
    let fail = async |event: &Received, delay: Option<Duration>| {
        let retry = delay.map(|delay| Retry { attempts: 2, delay });
        inbox.store_failure(&event.record, &failure, None, retry).await.expect("an answer")
    };

    let due = async |except: &[Vec<u8>]| -> Vec<_> {
        let due = inbox.due("shop.events", 0, except, 10).await.expect("an answer");
        due.iter().map(|due| (due.record.offset, due.attempts)).collect()
    };
    let answer = async |event| inbox.attempt(event).await.expect("an answer");

    assert_eq!(fail(&a1, Some(HOUR)).await, HoldOutcome::Stored);
    assert_eq!(answer(&a2).await, Answer::Stored);
    assert_eq!(fail(&b1, None).await, HoldOutcome::Stored);
    assert_eq!(due(&[]).await, [], "one key is in backoff and one is held");

    assert_eq!(fail(&c1, Some(HOUR)).await, HoldOutcome::Full);
    assert!(matches!(inbox.attempt(&a3).await.expect_err("full").error, ApplyError::Full));
    assert_eq!(answer(&c1).await, Answer::Applied);

    assert_eq!(fail(&a1, Some(Duration::ZERO)).await, HoldOutcome::Stored);
    assert_eq!(due(&[]).await, [(1, Some(2)), (2, None)]);
    assert_eq!(due(&[a1.record.scope()]).await, []);
    assert_eq!(answer(&a2).await, Answer::Stored, "it cannot overtake");
    assert_eq!([answer(&a1).await, answer(&a2).await], [Answer::Applied; 2]);
    assert_eq!(answer(&a1).await, Answer::Duplicate);

    let collision =
        inbox.attempt(&Arc::new(event("a1", "other", 6))).await.expect_err("a collision");
    assert!(
        matches!(collision.error, ApplyError::Failed(failure) if failure.class == TroubleClass::IdentityCollision)
    );

    inbox.reopen("shop.events", HOUR).await.expect("an answer");
    assert_eq!(due(&[]).await, [(3, Some(0))]);
    inbox.discard(&b1.record).await.expect("an answer");
    assert_eq!(due(&[]).await, []);
}
