//! The connections of an idle relay, which decide how many databases one server can hold.

mod release_tier {
    use crate::inbox::topics::fixture::texts;
    use crate::receiver::Receiver;
    use crate::scene::{Scene, eventually};
    use std::time::Duration;

    /// sqlx closes a connection 10 to 20 seconds after its last use.
    async fn assert_shrinks_to(scene: &Scene, most: u32) {
        let _serving = scene.serve();
        scene.append(0..50).await;
        scene.records(50).await;
        let count = "SELECT count(*)::text FROM pg_stat_activity WHERE datname = current_database() \
                     AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
        eventually("connections close", async || {
            (texts(scene, count).await[0].parse::<u32>().unwrap() <= most).then_some(())
        })
        .await;
        scene.append(50..51).await;
        scene.records(51).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_idle_relay_keeps_three_connections() {
        assert_shrinks_to(&Scene::ready().await, 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn subscriptions_add_one_idle_connection() {
        let (scene, receiver) = (Scene::ready().await, Receiver::start(Duration::ZERO));
        receiver.subscribe(&scene, "billing", "");
        assert_shrinks_to(&scene, 4).await;
    }
}
