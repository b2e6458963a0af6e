//! Under `synchronous_commit = off`, recovery from a backend's crash loses commits although the
//! server does not restart. Their events are delivered again. The workers' table has the same
//! scenario for workers.

mod release_tier {
    use crate::app::{TestApp, eventually};
    use crate::inbox::rust_consumer::{Revenue, configuration};
    use sqlx::Executor as _;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use testkit::server::Server;
    use testkit::service::billing::{Billing, await_row_count};
    use testkit::service::crash::UnwrittenCommits;

    async fn app_on(server: &mut Server) -> TestApp {
        let brokers = testkit::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        let app = TestApp::on(server.url().await, brokers).await;
        app.prepare();
        app
    }

    /// Has the running consumer apply three events, and then loses those commits.
    async fn apply_and_crash(app: &TestApp) -> UnwrittenCommits {
        // The relay's work must be durable, or it would publish the events again.
        let mut gate = app.connect().await;
        gate.execute("BEGIN; LOCK countersign.inbox_consumption IN EXCLUSIVE MODE").await.unwrap();
        app.append(0..3).await;
        await_row_count(app, "outbox_status WHERE state = 'DELIVERY_RECORDED'", 3).await;

        let commits = UnwrittenCommits::start(app).await;
        gate.execute("ROLLBACK").await.unwrap();
        await_row_count(app, "inbox_consumption", 3).await;
        commits.crash().await;
        commits
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_webhook_gets_the_events_again() {
        let mut server = UnwrittenCommits::server();
        let app = app_on(&mut server).await;
        let billing = Billing::subscribe(&app, "").await;
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        billing.respond(move |_| {
            counter.fetch_add(1, Relaxed);
            200
        });
        let serving = app.serve_fast();
        serving.logged("partitions assigned").await;

        let _lost = apply_and_crash(&app).await;

        eventually("each event is sent twice", async || {
            (requests.load(Relaxed) == 6).then_some(())
        })
        .await;
        await_row_count(&app, "inbox_consumption", 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_rust_consumer_applies_the_events_again() {
        let mut server = UnwrittenCommits::server();
        let app = app_on(&mut server).await;
        let _relay = app.serve_fast();
        let revenue = Revenue::start(&app, configuration(&app));
        revenue.await_all_partitions().await;

        let _lost = apply_and_crash(&app).await;

        revenue.await_applied(6).await;
        await_row_count(&app, "inbox_consumption", 3).await;
    }
}
