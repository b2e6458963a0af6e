//! With PostgreSQL as the broker, a failover to a lagging standby loses events that a webhook's
//! receiver already has. Only the running process remembers them, so it must report and audit them.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on.

use super::await_checkpoint;
use crate::app::TestApp;
use crate::inbox::topics::fixture::{Billing, audit_details, query_column, run_audited};
use crate::receiver::append;
use crate::status::await_status_problems;
use std::collections::BTreeSet;
use testkit::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_audits_the_delivered_events_that_the_database_has_lost() {
    let mut server = Server::start("postgres", &[]);
    let brokers = testkit::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    let app = TestApp::on(server.url().await, brokers).await;
    app.use_log();
    app.prepare();
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    append(&app, "kept", 5, 5).await;
    await_checkpoint(&app, "billing", 5).await;
    let kept = billing.ids();

    // This also restarts the server, which loses nothing.
    let standby = server.copy().await;
    append(&app, "lost", 20, 5).await;
    await_checkpoint(&app, "billing", 25).await;
    await_status_problems(&app, &[]).await;
    let lost = &billing.ids() - &kept;

    // Fail over by replacing the server's files with the older copy.
    server.kill().await;
    std::fs::remove_dir_all(server.folder()).unwrap();
    std::fs::rename(standby, server.folder()).unwrap();
    server.start_again().await;

    // New events take the lost ones' offsets.
    append(&app, "later", 30, 5).await;
    await_status_problems(&app, &["UNEXPLAINED_RECORDS"]).await;
    let listed = query_column(&app, "SELECT event_id FROM countersign.outbox_discrepancy").await;
    assert_eq!(BTreeSet::from_iter(listed), lost);
    let audited = audit_details(&app, "lose_delivered_events").await;
    assert_eq!(Vec::from_iter(audited.iter().map(|details| &details["events"])), [20]);

    // 5 kept, 20 lost and 30 later events.
    billing.receives(55).await;
    run_audited(
        &app,
        "reconciliation acknowledge --destination shop-events --kind UNEXPLAINED --approval CHG-1",
    );
    await_status_problems(&app, &[]).await;
    serving.stop().await;
}
