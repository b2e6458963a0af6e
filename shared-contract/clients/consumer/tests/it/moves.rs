//! A consumer with `moved_from` finishes the previous topic before the new one and keeps its held
//! records, so each key stays in order.
//!
//! `fixture.order("a0", 1)` sends the event `a0-1` to `fixture.topic`, and `mark_bad` makes the
//! handler fail for it. `await_applied` takes the total number of applied events.

use crate::fixture::{ConsumerFixture, record_effect};
use countersign_consumer::Consumer;
use domain_core::inbox::Resume;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_finish_a_declared_previous_topic_and_take_its_held_records_along() {
    let mut fixture = ConsumerFixture::new().await;
    let send = |fixture: &ConsumerFixture, sequence| {
        (0..8).for_each(|number| fixture.order(&format!("a{number}"), sequence));
        fixture.flush();
    };

    // On the old topic, the first events of the eight keys are consumed, and `a0`'s is held. Their
    // second events stay unread.
    fixture.mark_bad("a0-1").await;
    send(&fixture, 1);

    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(7).await;
    fixture.await_holds(1).await;
    consumer.stop().await;
    send(&fixture, 2);

    // The third events go to the new topic, which has fewer partitions.
    let (old, mut configuration) = (fixture.topic.clone(), fixture.configuration());
    fixture.topic = format!("{old}.new");
    configuration.topic.clone_from(&fixture.topic);
    fixture.create_topic(&fixture.topic, 2).await;
    send(&fixture, 3);

    let [first, second] = [(); 2].map(|()| {
        let consumer = Consumer::new("notes", &fixture.pool).on(record_effect);
        consumer.subscribe(configuration.clone()).unwrap().moved_from(&old)
    });

    let checks = async {
        // Three events for each of the seven keys that are not held.
        fixture.await_applied(21).await;

        // The held record now belongs to the new topic. Its retry applies `a0`'s three events.
        let holds = fixture.await_holds(1).await;
        assert_eq!(holds[0].record.topic, fixture.topic);
        fixture.clear_bad().await;
        fixture.resume(&holds[0], Resume::Retry).await;
        fixture.await_applied(24).await;
    };

    // Both members run until the checks have finished.
    tokio::select! {
        ended = first.run(checks) => ended.unwrap(),
        ended = second.run(std::future::pending()) => panic!("{ended:?}"),
    }

    fixture.assert_order().await;

    // Only one of the two members recorded the move.
    let moves = sqlx::query_scalar(
        "SELECT count(*) FROM countersign.outbox_audit WHERE act = 'topic_moved'",
    );
    let moves: i64 = moves.fetch_one(&fixture.pool).await.unwrap();
    assert_eq!(moves, 1);
}
