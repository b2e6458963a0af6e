//! After an upgrade, a subscription that delivers to workers continues with its open requests, its
//! stored retry and its held record. The worker is plain SQL, as the manual shows it.
//!
//! An event's id is its aggregate, named after the state in which the release leaves it, and a
//! number. A handler is running for `claimed-1`, and no worker has taken `offered-1`.

use super::snapshot::{restore, save};
use super::{assert_fields_remain, reports, save_fields, scenario};
use crate::app::{TestApp, eventually};
use crate::postgres::{append, column, execute, field, wait_for_sql_value};
use crate::service::run_action;
use std::path::Path;

/// The timeout lets the claimed request outlast a restore.
const SUBSCRIPTION: &str = r#"[subscriptions.billing]
destination = "shop-events"
contracts = ["shop.order.placed"]
delivery = "worker"
timeout = "15m"
retry-schedule = ["1h"]

[kafka]"#;
const CLAIM: &str = "
    SELECT token::text, convert_from(body, 'UTF8')::json ->> 'eventId'
      FROM countersign.claim_requests('billing', '{shop.order.placed}', 1)";
/// Lists each stored record, followed by `held` or `retrying` if it has failed.
const STORED: &str = "
    SELECT concat(string_agg(concat_ws(' ', event_id, CASE WHEN trouble IS NOT NULL THEN 'held'
                                                           WHEN attempts > 0 THEN 'retrying' END), ', ' ORDER BY event_id))
      FROM countersign.inbox_hold";
const REQUESTS: &str = "
    SELECT string_agg(event_id || ' ' || is_claimed, ', ' ORDER BY event_id) FROM countersign.inbox_request";
const APPLIED: &str = "SELECT event_id FROM applied ORDER BY split_part(event_id, '-', 1), number";
/// Commands whose JSON fields must survive the upgrade.
const REPORTS: [&str; 2] = ["inbox list", "subscriptions list"];

#[tokio::test(flavor = "multi_thread")]
async fn open_requests_and_failed_records_of_workers_resume() {
    scenario("workers", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    execute(&app, "CREATE TABLE applied (number serial, event_id text)").await;
    app.edit("[kafka]", SUBSCRIPTION);
    for id in ["applied-1", "held-1", "held-2", "retried-1", "retried-2"] {
        append(&app, id).await;
    }

    let mut serving = app.serve();
    eventually("one event is applied, one is held and one is retrying", async || {
        match claim(&app).await {
            Some((token, id)) if id == "applied-1" => apply(&app, &token, &id).await,
            Some((token, id)) => fail(&app, &token, id == "held-1").await,
            None => {}
        }

        let stored = column(&app, STORED).await;
        let is_stored = stored == ["held-1 held, held-2, retried-1 retrying, retried-2"];
        (is_stored && column(&app, APPLIED).await == ["applied-1"]).then_some(())
    })
    .await;

    append(&app, "claimed-1").await;
    let (token, _) = eventually("the event is offered", async || claim(&app).await).await;
    std::fs::write(output.join("token"), token).unwrap();
    for id in ["claimed-2", "offered-1"] {
        append(&app, id).await;
    }

    // A `serve` that is asked to stop would wait for the handler.
    wait_for_sql_value(&app, REQUESTS, "claimed-1 true, offered-1 false").await;
    serving.kill();

    save_fields(&reports(&app, &REPORTS), output);
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    assert_fields_remain(&reports(&app, &REPORTS), fixture);

    // Only the offer is free to claim. The other aggregates wait for a handler, a retry or an
    // operator.
    let serving = app.serve();
    work_until(&app, &["applied-1", "offered-1"]).await;

    // The release's handler commits with its token.
    apply(&app, &crate::release::read(fixture.join("token")), "claimed-1").await;
    work_until(&app, &["applied-1", "claimed-1", "claimed-2", "offered-1"]).await;

    run_action(&app, &format!("inbox retry {}", field(&app, "inbox list", "record")));
    run_action(&app, &format!("inbox retry {}", field(&app, "inbox list --retrying", "record")));
    let all = "applied-1 claimed-1 claimed-2 held-1 held-2 offered-1 retried-1 retried-2";
    work_until(&app, &Vec::from_iter(all.split(' '))).await;

    wait_for_sql_value(&app, STORED, "").await;
    assert_eq!(serving.stop().await, Some(0));
}

/// Applies events until there are as many as expected, and asserts that they are those, in the
/// order of each aggregate.
async fn work_until(app: &TestApp, expected: &[&str]) {
    let applied = eventually("the events are applied", async || {
        if let Some((token, id)) = claim(app).await {
            apply(app, &token, &id).await;
        }
        Some(column(app, APPLIED).await).filter(|applied| applied.len() >= expected.len())
    });
    assert_eq!(applied.await, expected);
}

/// The token and the event id of the next request.
async fn claim(app: &TestApp) -> Option<(String, String)> {
    sqlx::query_as(CLAIM).fetch_optional(&mut app.connect().await).await.unwrap()
}

async fn apply(app: &TestApp, token: &str, id: &str) {
    let handler = format!(
        "BEGIN; SELECT countersign.start_request('{token}'); \
         INSERT INTO applied (event_id) VALUES ('{id}'); \
         SELECT countersign.finish_request('{token}'); COMMIT"
    );
    execute(app, &handler).await;
}

async fn fail(app: &TestApp, token: &str, is_permanent: bool) {
    let report = format!("SELECT countersign.fail_request('{token}', {is_permanent}, 'no stock')");
    execute(app, &report).await;
}
