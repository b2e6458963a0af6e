//! When the database's clock is set back, leases and other deadlines must not last longer by that
//! step. The tests move the stored times forward, which has the same effect.
//!
//! The topic has six partitions. `Worker::new(&app, 1, "a")` simulates relay worker 1 on the Kafka
//! cluster `a`.

use super::workers::{Worker, execute, use_documented_roles};
use crate::app::TestApp;
use testkit::service::billing::{await_row_count, query_column};

const LEASES_FROM_A_FAST_CLOCK: &str =
    "UPDATE countersign.outbox_worker SET lease_until = lease_until + interval '10 minutes'";

#[tokio::test(flavor = "multi_thread")]
async fn takes_over_a_lease_that_was_renewed_in_the_future() {
    let app = TestApp::ready().await;
    use_documented_roles(&app).await;
    let mut killed = app.serve();
    await_row_count(&app, "outbox_lane WHERE owner IS NOT NULL", 6).await;
    killed.kill();

    // A renewal that was committing at the kill must not overwrite the shifted lease.
    execute(&app, &format!("LOCK countersign.outbox_worker; {LEASES_FROM_A_FAST_CLOCK}")).await;

    let replacement = app.serve();
    app.append(0..60).await;
    assert_eq!(app.records(60).await.len(), 60);
    assert_eq!(replacement.warnings(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_other_deadlines_back_once_by_the_same_step() {
    let app = TestApp::ready().await;
    let worker = Worker::new(&app, 1, "a");
    worker.renew().await;

    // These deadlines were set while the clock was ten minutes fast. `command_pending` has clients'
    // unfinished commands: `a` has a 30-second lease, `b` is due in an hour, and `c` is never due.
    // `report` is a verification of the topic, with a lease of a minute.
    let set_before_the_step = "SET search_path = countersign;
        INSERT INTO command_pending (session, sequence, command_id, owned_until, due_at)
        VALUES ('claimed', 1, 'a', now() + interval '10 minutes 30 seconds', now() + interval '10 minutes'),
               ('retrying', 1, 'b', NULL, now() + interval '70 minutes'),
               ('retrying', 2, 'c', NULL, 'infinity');
        INSERT INTO outbox_verification (report_id, destination, topic, last_position, requested_by, lease_until)
        VALUES ('report', 'shop-events', 'shop', 0, 'ada', now() + interval '11 minutes')";
    execute(&app, set_before_the_step).await;
    execute(&app, LEASES_FROM_A_FAST_CLOCK).await;

    // The first renewal corrects the deadlines, and the second must leave them alone.
    // The worker keeps its six lanes, and reports no problem.
    for _ in 0..2 {
        assert_eq!(worker.renew().await, (6, vec![]));
    }

    let corrected = "SELECT command_id FROM countersign.command_pending
         WHERE command_id = 'a' AND greatest(due_at, owned_until) < now() + interval '2 minutes'
            OR command_id = 'b' AND due_at - now() BETWEEN interval '58 minutes' AND interval '62 minutes'
            OR command_id = 'c' AND due_at = 'infinity'
         UNION ALL SELECT report_id FROM countersign.outbox_verification WHERE lease_until < now() + interval '3 minutes'
         ORDER BY 1";
    assert_eq!(query_column(&app, corrected).await, ["a", "b", "c", "report"]);
}
