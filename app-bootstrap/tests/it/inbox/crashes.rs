//! Under `synchronous_commit = off`, recovery from a backend's crash loses commits although the
//! server does not restart. Their events are delivered again. The workers' table has the same
//! scenario for workers.

mod release_tier {
    use crate::app::{TestApp, eventually};
    use crate::inbox::rust_consumer::{Revenue, configuration};
    use sqlx::Executor as _;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::time::Duration;
    use testkit::postgres::execute;
    use testkit::server::{Server, signal, stop};
    use testkit::service::billing::{Billing, await_row_count, query_column};
    use testkit::wait::pass;

    /// With these settings, only the WAL writer writes the commits to disk.
    const QUIET: &[&str] = &["-c", "autovacuum=off", "-c", "bgwriter_lru_maxpages=0"];

    async fn app_on(server: &mut Server) -> TestApp {
        let brokers = testkit::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        let app = TestApp::on(server.url().await, brokers).await;
        app.prepare();
        app
    }

    /// Has the running consumer apply three events, and then loses those commits.
    async fn apply_and_crash(app: &TestApp) {
        // The relay's work must be durable, or it would publish the events again.
        let mut gate = app.connect().await;
        gate.execute("BEGIN; LOCK countersign.inbox_consumption IN EXCLUSIVE MODE").await.unwrap();
        app.append(0..3).await;
        await_row_count(app, "outbox_status WHERE state = 'DELIVERY_RECORDED'", 3).await;
        execute(&app.url, "ALTER SYSTEM SET synchronous_commit = off").await;
        execute(&app.url, "SELECT pg_reload_conf(); CHECKPOINT").await;

        // The lock delays the consumer's checkpoint, so that only the epoch shows the loss.
        let mut blocker = app.connect().await;
        let block = "BEGIN; SELECT FROM countersign.inbox_subscription FOR SHARE";
        blocker.execute(block).await.unwrap();
        let wal_writer = "SELECT pid::text FROM pg_stat_activity WHERE backend_type = 'walwriter'";
        let wal_writer = query_column(app, wal_writer).await[0].parse().unwrap();
        stop(wal_writer).await;

        gate.execute("ROLLBACK").await.unwrap();
        await_row_count(app, "inbox_consumption", 3).await;
        // The consumer sees its commits meanwhile.
        pass(Duration::from_secs(1)).await;
        signal(wal_writer, "-KILL");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_webhook_gets_the_events_again() {
        let mut server = Server::start("postgres", QUIET);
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

        apply_and_crash(&app).await;

        eventually("each event is sent twice", async || {
            (requests.load(Relaxed) == 6).then_some(())
        })
        .await;
        await_row_count(&app, "inbox_consumption", 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_rust_consumer_applies_the_events_again() {
        let mut server = Server::start("postgres", QUIET);
        let app = app_on(&mut server).await;
        let _relay = app.serve_fast();
        let revenue = Revenue::start(&app, configuration(&app));
        revenue.await_all_partitions().await;

        apply_and_crash(&app).await;

        revenue.await_applied(6).await;
        await_row_count(&app, "inbox_consumption", 3).await;
    }
}
