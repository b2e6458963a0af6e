//! With `Consumer::by_key`, a failing event is stored and retried with the later events of its key,
//! while other keys and the offset advance.
//!
//! `fixture.order("a0", 2)` sends `a0-2`, the second event of the key `a0`. The handler
//! `record_effect` inserts a row for each event, and fails for one that `mark_bad` has named.

use crate::fixture::{ConsumerFixture, record_effect};
use countersign_consumer::{Consumer, Later, Policy};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_in_backoff_delays_neither_other_keys_nor_the_offset() {
    let fixture = ConsumerFixture::new().await;
    fixture.mark_bad("a0-2").await;
    for sequence in 1..=5 {
        (0..20).for_each(|number| fixture.order(&format!("a{number}"), sequence));
    }

    fixture.flush();

    // The retries outlast the test, and `Later` makes each failure one that is retried.
    let mut policy = Policy::default();
    policy.retry_schedule = vec![Duration::from_millis(200); 1_000];

    let consumer = Consumer::new("notes", &fixture.pool)
        .on(|tx, order| async move {
            record_effect(tx, order).await.map_err(|error| Later(error.to_string()).into())
        })
        .by_key(policy)
        .subscribe(fixture.configuration())
        .unwrap();

    let checks = async {
        // All 100 events except `a0-2` and the three behind it.
        fixture.await_applied(96).await;
        // The offsets reach the topic's end, and no record is held for an operator.
        fixture.await_caught_up().await;
        assert!(fixture.holds().await.is_empty());

        // Once the handler stops failing, a retry applies the remaining four.
        fixture.clear_bad().await;
        fixture.await_applied(100).await;
    };
    // The consumer runs until the checks have finished.
    consumer.run(checks).await.unwrap();
    fixture.assert_order().await;
}
