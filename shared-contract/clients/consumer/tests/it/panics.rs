//! A panic outside the handler, here in an observer, ends `run` with an error.

use crate::fixture::{ConsumerFixture, LIMIT, record_effect};
use application_core::inbox::consume::{Observation, Observer};
use countersign_consumer::{Consumer, ConsumerError};
use std::sync::Arc;

struct PanickingObserver;

impl Observer for PanickingObserver {
    fn observe(&self, observation: Observation<'_>) {
        assert!(!matches!(observation, Observation::Applied(..)), "injected");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn run_fails_when_a_partition_task_panics() {
    let fixture = ConsumerFixture::new().await;
    fixture.order("a", 1);
    fixture.flush();
    let consumer = Consumer::new("notes", &fixture.pool)
        .on(record_effect)
        .subscribe(fixture.configuration())
        .unwrap()
        .observed_by(Arc::new(PanickingObserver));

    let ended = tokio::time::timeout(LIMIT, consumer.run(std::future::pending())).await;
    let error = ended.expect("the consumer stops").unwrap_err();
    assert!(
        matches!(&error, ConsumerError::Client(reason) if reason.contains("task panicked")),
        "{error}"
    );
}
