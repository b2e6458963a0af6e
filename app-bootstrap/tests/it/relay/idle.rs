//! An idle relay shrinks its pool to a few connections, so that one server can hold many databases
//! with a relay each.

mod release_tier {
    use crate::app::TestApp;
    use crate::inbox::topics::fixture::query_column;
    use crate::receiver::Receiver;
    use std::time::Duration;
    use testkit::wait::pass;

    /// sqlx closes a connection 10 to 20 seconds after its last use.
    /// Single events keep the relay polling quickly meanwhile.
    async fn assert_shrinks_to(app: &TestApp, max_connections: u32) {
        let _serving = app.serve();
        app.append(0..50).await;
        app.records(50).await;

        let count = "SELECT count(*)::text FROM pg_stat_activity WHERE datname = current_database() \
                     AND backend_type = 'client backend' AND pid <> pg_backend_pid()";

        // After that burst, append one event every two seconds for up to two minutes.
        for event in 50..110 {
            app.append(event..event + 1).await;
            pass(Duration::from_secs(2)).await;
            if query_column(app, count).await[0].parse::<u32>().unwrap() <= max_connections {
                app.records(event as usize + 1).await;
                return;
            }
        }
        panic!("more than {max_connections} connections stayed open for two minutes");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_idle_relay_keeps_three_connections() {
        assert_shrinks_to(&TestApp::ready().await, 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn subscriptions_add_one_idle_connection() {
        let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
        receiver.subscribe(&app, "billing", "");
        assert_shrinks_to(&app, 4).await;
    }
}
