//! A consumer whose events move to another topic.

use crate::scene::{Scene, note};
use countersign_consumer::Consumer;
use domain_core::inbox::Resume;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_finish_a_declared_previous_topic_and_take_its_held_records_along() {
    let mut scene = Scene::new().await;
    let send = |scene: &Scene, sequence| {
        (0..8).for_each(|number| scene.order(&format!("a{number}"), sequence));
        scene.flush();
    };
    scene.mark_bad("a0-1").await;
    send(&scene, 1);
    let consumer = scene.consume(scene.configuration());
    scene.applied(7).await;
    scene.held(1).await;
    consumer.stop().await;
    send(&scene, 2);

    let (old, mut configuration) = (scene.topic.clone(), scene.configuration());
    scene.topic = format!("{old}.new");
    configuration.topic.clone_from(&scene.topic);
    scene.create_topic(&scene.topic, 2).await;
    send(&scene, 3);
    let [first, second] = [(); 2].map(|()| {
        let consumer = Consumer::new("notes", &scene.pool).on(note);
        consumer
            .subscribe(configuration.clone())
            .unwrap()
            .moved_from(&old)
    });
    let checks = async {
        scene.applied(21).await;
        let holds = scene.held(1).await;
        assert_eq!(holds[0].record.topic, scene.topic);
        scene.mend().await;
        scene.resume(&holds[0], Resume::Retry).await;
        scene.applied(24).await;
    };
    tokio::select! {
        ended = first.run(checks) => ended.unwrap(),
        ended = second.run(std::future::pending()) => panic!("{ended:?}"),
    }
    scene.assert_order().await;
    let moves = sqlx::query_scalar(
        "SELECT count(*) FROM countersign.outbox_audit WHERE act = 'topic_moved'",
    );
    let moves: i64 = moves.fetch_one(&scene.pool).await.unwrap();
    assert_eq!(moves, 1);
}
