//! With `delivery = "worker"`, `serve` offers each event as a row of `inbox_request`. A worker
//! claims it, and handles it in a database transaction. These tests use a worker in plain SQL,
//! whose effect is one row of `effect`; the client libraries test their own workers.
//!
//! The number that `Worker::start` and `Worker::with` take is the worker's slots: how many events
//! it handles at once. `append(&app, prefix, n, k)` appends `n` events that cycle through `k`
//! aggregates, named `prefix-0`, `prefix-1` and so on. A failed record is *held* for an operator,
//! and blocks its key. `await_effects(&app, n)` waits for `n` effects, and asserts that each event
//! has exactly one, in its aggregate's order. `log::app()` has PostgreSQL as its broker.

mod faults;
mod requests;
mod worker;

use self::worker::{ERROR, Handling, PLACED, Worker, await_effects, subscribe};
use super::external::Reader;
use super::topics::fixture::{
    Billing, await_row_count, await_subscription, query_column, run_audited,
};
use crate::app::{TestApp, eventually};
use crate::history::erasure::erase;
use crate::receiver::append;
use crate::runtime::dev_subscriptions::event_page;
use crate::status::await_status_problems;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use testkit::service::second_operator::{approve_erasure, operators, why};

const QUICK_RETRIES: &str = "timeout = '1s'\nretry-schedule = ['100ms', '100ms']";

fn is_of(event: &Value, aggregate: &str) -> bool {
    event["aggregate"]["id"] == aggregate
}

/// The id of the only held record, once there is one.
async fn await_held(app: &TestApp) -> String {
    await_row_count(app, "inbox_stored_record WHERE is_held AND NOT released", 1).await;
    app.run(&["inbox", "list"]).split(' ').next().unwrap().to_owned()
}

/// Waits until `subscriptions list` shows this text.
async fn await_reason(app: &TestApp, text: &str) {
    eventually(text, async || app.run(&["subscriptions", "list"]).contains(text).then_some(()))
        .await;
}

on_both_brokers!(applies_each_event_once_and_in_order);

async fn applies_each_event_once_and_in_order(app: TestApp) {
    subscribe(&app, "").await;
    let _workers = [Worker::start(&app, 2), Worker::start(&app, 2)];
    let _serving = app.serve_fast();
    append(&app, "order", 200, 10).await;
    await_effects(&app, 200).await;

    await_subscription(&app, json!({ "workers": true, "lag": 0 })).await;
    await_row_count(&app, "inbox_request", 0).await;
    assert!(app.run(&["events", "history", "--aggregate", "order-1"]).contains("billing=APPLIED"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_handler_holds_only_its_key_and_its_error_is_an_audited_read() {
    let app = super::log::app().await;
    subscribe(&app, QUICK_RETRIES).await;
    let is_fixed = Arc::new(AtomicBool::new(false));
    let fixed = Arc::clone(&is_fixed);
    let _worker =
        Worker::with(&app, PLACED, 2, move |event| match event["aggregate"]["id"].as_str() {
            Some("failing-0") if !fixed.load(Ordering::Relaxed) => Handling::Fail,
            Some("rejected-0") => Handling::Reject,
            _ => Handling::Commit,
        });
    let serving = app.serve_fast();
    append(&app, "failing", 2, 1).await;
    append(&app, "order", 5, 5).await;
    let record = await_held(&app).await;
    await_effects(&app, 5).await;

    let attempts = run_audited(&app, &format!("inbox attempts {record}"));
    assert!(attempts.contains("the worker's handler failed"), "{attempts}");

    // Two delays allow three attempts. Only the audited command shows the handler's error.
    assert_eq!(attempts.matches(ERROR).count(), 3, "{attempts}");
    assert!(attempts.contains("  worker  "), "{attempts}");
    assert!(!(app.run(&["inbox", "show", &record]) + &serving.log()).contains(ERROR));

    is_fixed.store(true, Ordering::Relaxed);
    run_audited(&app, &format!("inbox retry {record}"));
    await_effects(&app, 7).await;

    // The timeline keeps the attempts, and the database none of their errors.
    await_row_count(&app, "inbox_hold", 0).await;
    let first = "SELECT event FROM public.effect WHERE aggregate = 'failing-0' ORDER BY number";
    let shown = app.run(&["events", "show", &query_column(&app, first).await[0]]);
    assert_eq!(shown.matches("billing: attempt failed: the worker's").count(), 3, "{shown}");
    let errors = "SELECT excerpt FROM countersign.inbox_failed_attempt WHERE excerpt IS NOT NULL";
    assert_eq!(query_column(&app, errors).await, [""; 0]);

    append(&app, "rejected", 1, 1).await;
    let record = await_held(&app).await;
    assert!(app.run(&["inbox", "list"]).contains("the worker's handler rejected the event"));
    run_audited(&app, &format!("inbox skip {record} --approval CHG-1"));
    await_subscription(&app, json!({ "lag": 0 })).await;
    await_effects(&app, 7).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_overruns_cannot_commit_and_is_finally_held() {
    let app = super::log::app().await;
    subscribe(&app, "timeout = '1s'\nretry-schedule = ['100ms']").await;
    let _worker = Worker::with(&app, PLACED, 4, |event| {
        if is_of(event, "slow-0") {
            Handling::CommitAfter(Duration::from_millis(1_500))
        } else {
            Handling::Commit
        }
    });
    let _serving = app.serve_fast();
    append(&app, "slow", 1, 1).await;
    append(&app, "order", 10, 5).await;

    await_held(&app).await;
    assert!(app.run(&["inbox", "list"]).contains("did not finish within `timeout`"));
    await_effects(&app, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_busy_worker_is_no_failure() {
    let app = super::log::app().await;
    subscribe(&app, "timeout = '1s'\nretry-schedule = ['1h']").await;
    let _worker =
        Worker::with(&app, PLACED, 1, |_| Handling::CommitAfter(Duration::from_millis(200)));
    let _serving = app.serve_fast();

    // The single slot needs three seconds for these. The last event thus waits for longer than the
    // handler's `timeout`, and than its unclaimed request stays valid.
    append(&app, "order", 15, 15).await;
    await_effects(&app, 15).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_without_a_handler_wait_for_a_worker_that_has_one() {
    let app = super::log::app().await;
    subscribe(
        &app,
        "retry-schedule = ['1s', '1s', '1s', '1s', '1s', '1s', '1s', '1s', '1s', '1s', '1m']",
    )
    .await;
    let _older = Worker::with(&app, "shop.order.noted", 1, |_| Handling::Commit);
    let _serving = app.serve_fast();
    await_row_count(&app, "inbox_partition", 1).await;
    await_status_problems(&app, &[]).await;

    // A missing handler is reported only once the subscription has used workers for a while.
    let age = "UPDATE countersign.inbox_subscription SET workers_since = workers_since - interval '1 minute' RETURNING topic";
    query_column(&app, age).await;
    let status = await_status_problems(&app, &["WORKER_MISSING"]).await;
    assert_eq!(status["problems"][0]["severity"], "ticket");
    assert!(status["problems"][0]["text"].as_str().unwrap().contains(PLACED), "{status}");

    // The contract's last worker stopped long ago.
    let stopped = format!(
        "INSERT INTO countersign.inbox_handler VALUES ('billing', '{PLACED}', '2026-01-31 03:00Z') RETURNING contract_id"
    );
    query_column(&app, &stopped).await;
    let listed = app.run(&["subscriptions", "list"]);
    assert!(
        listed.contains(&format!("no worker for {PLACED} since 2026-01-31T03:00:00Z")),
        "{listed}"
    );
    assert!(listed.lines().next().unwrap().ends_with("  no worker"), "{listed}");

    // The problem changes its code once an event waits, and keeps its age.
    let age = |status: Value| status["problems"][0]["seconds"].as_u64().unwrap();
    let age_without_events = age(await_status_problems(&app, &["WORKER_MISSING"]).await);
    assert!(age_without_events > 86_400, "{age_without_events}");
    append(&app, "order", 1, 1).await;
    await_reason(&app, &format!("no running worker has a handler for {PLACED}")).await;
    assert!(age(await_status_problems(&app, &["CONSUMER_WAITS"]).await) >= age_without_events);

    let _newer = Worker::start(&app, 1);
    await_effects(&app, 1).await;
    await_status_problems(&app, &[]).await;
    assert!(!app.run(&["subscriptions", "list"]).contains("no worker"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_from_a_webhook_keeps_the_position_and_a_replay_can_reprocess() {
    let app = super::log::app().await;
    let profile = app.path().join("countersign.toml");
    let without_subscription = std::fs::read_to_string(&profile).unwrap();
    let billing = Billing::subscribe(&app, "").await;
    let serving = app.serve_fast();
    append(&app, "posted", 3, 3).await;
    billing.receives(3).await;
    run_audited(&app, "subscriptions pause billing");
    await_subscription(&app, json!({ "state": "PAUSED" })).await;
    serving.stop().await;

    // Replace the webhook with workers, under the same name. They get only the two new events.
    std::fs::write(profile, without_subscription).unwrap();
    subscribe(&app, "").await;
    let (_serving, _worker) = (app.serve_fast(), Worker::start(&app, 2));
    append(&app, "order", 2, 2).await;
    await_subscription(&app, json!({ "state": "PAUSED", "workers": true, "lag": 2 })).await;
    run_audited(&app, "subscriptions unpause billing");
    await_effects(&app, 2).await;

    run_audited(&app, "replay count billing --topic shop-events --reprocess --key again");
    await_row_count(&app, "inbox_replay WHERE matched = 5", 1).await;

    // Reprocessing needs a second operator's approval.
    let action = application_core::operator::ports::OperatorAction::ReplayStep {
        replay: "again".parse().unwrap(),
        step: domain_core::bulk::BulkStep::Approve,
    };
    let request = application_core::operator::ActionRequest {
        id: "approval".parse().unwrap(),
        why: why(),
        action,
    };
    let approver = application_core::operator::Principal::owner("grace".parse().unwrap());
    operators(&app).act(&approver, request).await.unwrap();
    run_audited(&app, "replay begin again");
    await_row_count(&app, "inbox_replay WHERE state = 'DONE'", 1).await;

    // The worker's two effects, and one more for each of the five reprocessed events.
    assert_eq!(query_column(&app, "SELECT event FROM public.effect").await.len(), 2 + 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_deletes_the_request_of_an_event_that_no_worker_has_claimed() {
    let app = super::log::app().await;
    subscribe(&app, "timeout = '1s'").await;
    // Register a handler for every contract (`*`), as of a worker that is alive but never has a
    // free slot.
    let alive = "INSERT INTO countersign.inbox_handler VALUES ('billing', '*', now() + interval '1 hour') RETURNING contract_id";
    query_column(&app, alive).await;
    let _serving = app.serve_fast();
    append(&app, "order", 2, 2).await;
    await_row_count(&app, "inbox_request", 2).await;

    run_audited(&app, "events erase --aggregate order-0 --key erasure");
    approve_erasure(&app, "erasure").await;
    run_audited(&app, "erasures apply erasure --discard-undelivered");
    let requested = "SELECT convert_from(body, 'UTF8')::json #>> '{aggregate,id}' FROM countersign.inbox_request";
    assert_eq!(query_column(&app, requested).await, ["order-1"]);

    let _worker = Worker::start(&app, 2);
    await_subscription(&app, json!({ "lag": 0 })).await;
    assert_eq!(query_column(&app, "SELECT aggregate FROM public.effect").await, ["order-1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_teams_records_arrive_with_their_forwarded_headers() {
    let reader = Reader::new("").await;
    let app = &reader.app;
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();

    // Turn the webhook subscription into one for workers.
    let webhook =
        profile.lines().filter(|line| line.starts_with("url = ") || line.starts_with("secret = "));
    webhook.for_each(|line| app.edit(line, ""));
    app.edit("[subscriptions.billing]", "[subscriptions.billing]\ndelivery = 'worker'\nid = 'json:/n'\nforward-headers = ['X-Tenant']");
    worker::create_effects(app).await;

    let (_serving, _worker) = (app.serve_fast(), Worker::with(app, "*", 1, |_| Handling::Commit));

    // The second record is a duplicate, because `n` is the event id.
    for _ in 0..2 {
        reader.send(b"k", Some(br#"{"n": 7}"#), &[("X-Tenant", "acme")]).await;
    }
    await_effects(app, 1).await;
    await_subscription(app, json!({ "lag": 0 })).await;
    let seen =
        "SELECT event || ' ' || (headers ->> 'countersign-header-x-tenant') FROM public.effect";
    assert_eq!(query_column(app, seen).await, ["7 acme"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_delivers_to_workers_and_prints_each_event() {
    let app = TestApp::new().await;
    subscribe(&app, QUICK_RETRIES).await;
    let dev = app.spawn(&["dev", "--port", "0"], &[]);
    dev.logged("waiting for events").await;
    let has_failed = AtomicBool::new(false);
    let _worker =
        Worker::with(&app, PLACED, 1, move |event| match event["aggregate"]["id"].as_str() {
            Some("bad-0") if !has_failed.swap(true, Ordering::Relaxed) => Handling::Fail,
            _ => Handling::Commit,
        });
    append(&app, "order", 1, 1).await;
    await_effects(&app, 1).await;
    dev.logged("subscription billing: delivered shop.order.placed v1").await;

    append(&app, "bad", 1, 1).await;
    dev.logged(&format!("subscription billing: the handler failed: {ERROR}")).await;

    // The retry succeeds, and the event's page keeps the error.
    await_row_count(&app, "inbox_consumption", 2).await;
    await_row_count(&app, "inbox_hold", 0).await;
    let page = event_page(&app, &dev, "bad-0").await;
    for text in ["applied it", "attempt failed: ", "<h2>Errors of billing</h2>", ERROR] {
        assert!(page.contains(text), "{text}\n{page}");
    }

    // An erasure deletes it.
    erase(&app, "--aggregate bad-0").await;
    let kept = "SELECT reason FROM countersign.inbox_failed_attempt";
    assert_eq!(query_column(&app, kept).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_has_either_workers_or_the_settings_of_a_webhook() {
    let app = TestApp::new().await;
    let problems = || String::from_utf8(app.output(&["config", "check"]).stderr).unwrap();
    subscribe(&app, "url = 'http://127.0.0.1:1/'\nbasic-auth = 'a:b'").await;
    for key in ["url", "basic-auth"] {
        assert!(
            problems().contains(&format!("billing.{key}: applies only to a webhook")),
            "{}",
            problems()
        );
    }

    app.edit("delivery = \"worker\"\nurl = 'http://127.0.0.1:1/'", "");
    assert!(problems().contains("billing.url: missing"), "{}", problems());
}

#[tokio::test(flavor = "multi_thread")]
async fn retiring_a_subscription_deletes_its_requests_and_handlers() {
    let app = super::log::app().await;
    subscribe(&app, "").await;
    let _worker = Worker::with(&app, PLACED, 1, |_| Handling::CommitAfter(Duration::from_mins(5)));
    let mut serving = app.serve_fast();
    append(&app, "order", 1, 1).await;
    await_row_count(&app, "inbox_request WHERE is_claimed", 1).await;
    serving.kill();

    let age = "UPDATE countersign.inbox_partition SET reported_at = now() - interval '1 minute'";
    crate::wire::sql(&app, age).await;
    app.edit("[subscriptions.billing]", "[subscriptions.invoicing]");
    run_audited(&app, "subscriptions retire billing --abandon-unread --approval CHG-1");

    for table in ["inbox_request", "inbox_handler"] {
        let rows = format!("SELECT consumer_id FROM countersign.{table}");
        assert_eq!(query_column(&app, &rows).await, [""; 0], "{table}");
    }
}
