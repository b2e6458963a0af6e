//! Handlers that opt in to delivery by key.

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
    let mut policy = Policy::default();
    policy.retry_schedule = vec![Duration::from_millis(200); 1_000];
    let consumer = Consumer::new("notes", &fixture.pool)
        .on(|tx, order| async move {
            record_effect(tx, order)
                .await
                .map_err(|error| Later(error.to_string()).into())
        })
        .by_key(policy)
        .subscribe(fixture.configuration())
        .unwrap();
    let checks = async {
        fixture.applied(96).await;
        fixture.caught_up().await;
        assert!(fixture.holds().await.is_empty());
        fixture.clear_bad().await;
        fixture.applied(100).await;
    };
    consumer.run(checks).await.unwrap();
    fixture.assert_order().await;
}
