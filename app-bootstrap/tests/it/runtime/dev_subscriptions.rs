//! `countersign dev` runs subscriptions as `serve` does, and hands their stored records over to it.
//!
//! `dev` uses a table, `outbox_log`, as its broker instead of Kafka. `append(&app, prefix, n, k)`
//! appends `n` events that cycle through `k` aggregates, named `prefix-0`, `prefix-1` and so on.

use crate::app::{Serving, TestApp};
use crate::inbox::topics::fixture::{
    await_row_count, await_subscription, query_column, run_audited,
};
use crate::operator::actions::operator_api;
use crate::receiver::{Receiver, append};
use crate::relay::scale::http_get;
use crate::status::await_status_problems;
use crate::wire::{add_contract, sql};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn dev(app: &TestApp) -> Serving {
    let dev = app.spawn(&["dev", "--port", "0"], &[TestApp::SHORT_INTERVALS]);
    dev.logged("waiting for events").await;
    dev
}

async fn serve(app: &TestApp) -> Serving {
    app.run(&["contracts", "publish"]);
    app.serve_fast()
}

/// An application with a Kafka profile, a console and the subscription `billing`.
pub(super) async fn subscribed(settings: &str) -> (TestApp, Arc<Receiver>) {
    let (app, receiver) = (TestApp::migrated().await, Receiver::start(Duration::ZERO));
    receiver.subscribe(&app, "billing", settings);
    app.edit("[kafka]", "[operators]\nlisten = '127.0.0.1:0'\n[kafka]");
    (app, receiver)
}

/// The console's page of an aggregate's first event.
pub(crate) async fn event_page(app: &TestApp, process: &Serving, aggregate: &str) -> String {
    let first = format!(
        "SELECT event_id FROM countersign.outbox_event \
          WHERE convert_from(envelope_bytes, 'UTF8')::json #>> '{{aggregate,id}}' = '{aggregate}' \
          ORDER BY position"
    );
    let event = query_column(app, &first).await.remove(0);
    http_get(&operator_api(process).await, &format!("/console/events/{event}"))
}

/// The same checks for `dev` and `serve`, of which `start` starts one.
async fn retries_holds_pauses_and_reports(start: impl AsyncFn(&TestApp) -> Serving) {
    let (app, receiver) = subscribed("retry-schedule = ['10h']").await;
    receiver.answer(|aggregate, _| match aggregate {
        "busy-0" => "503 Busy",
        "bad-0" => "422 No",
        _ => "200 OK",
    });
    let process = start(&app).await;
    await_status_problems(&app, &[]).await;

    for aggregate in ["good", "busy", "bad"] {
        append(&app, aggregate, 2, 1).await;
    }
    await_subscription(&app, json!({"state": "ACTIVE", "held": 1, "retrying": 1, "stored": 4}))
        .await;
    await_status_problems(&app, &["RECORDS_HELD"]).await;
    for (aggregate, outcome) in
        [("good-0", "applied it"), ("busy-0", "is retrying it"), ("bad-0", "holds it")]
    {
        let page = event_page(&app, &process, aggregate).await;
        assert!(page.contains(&format!("<strong>billing</strong> {outcome}")), "{page}");
    }

    receiver.answer(|_, _| "200 OK");
    run_audited(&app, "subscriptions retry billing");
    run_audited(&app, "inbox retry --all --no-input");
    await_subscription(&app, json!({"lag": 0})).await;

    run_audited(&app, "subscriptions pause billing");
    await_subscription(&app, json!({"state": "PAUSED"})).await;
    append(&app, "good", 2, 1).await;
    await_subscription(&app, json!({"state": "PAUSED", "lag": 2})).await;
    await_status_problems(&app, &["SUBSCRIPTION_PAUSED"]).await;

    run_audited(&app, "subscriptions unpause billing");

    // The six earlier events, and the two from during the pause.
    receiver.accepts(8).await;
    receiver.assert_each_once_in_order();
    await_status_problems(&app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_retries_holds_pauses_and_reports() {
    retries_holds_pauses_and_reports(dev).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_retries_holds_pauses_and_reports() {
    retries_holds_pauses_and_reports(serve).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_a_receiver_that_is_down() {
    let (app, receiver) = subscribed("").await;
    receiver.answer(|_, _| Receiver::DROP);
    let _dev = dev(&app).await;
    append(&app, "order", 20, 20).await;
    await_status_problems(&app, &["CONSUMER_WAITS"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_waits_for_its_unknown_contracts() {
    let (app, receiver) = subscribed("").await;
    // Add two contracts that do not exist yet to the end of the subscription's list.
    app.edit(r#"placed"]"#, r#"placed", "shop.order.paid", "shop.order.sent"]"#);
    let dev = dev(&app).await;
    dev.logged("has no contract named shop.order.paid or shop.order.sent").await;

    append(&app, "order", 2, 1).await;
    await_row_count(&app, "outbox_log", 2).await;
    await_status_problems(&app, &["CONSUMER_WAITS"]).await;
    add_contract(&app, "shop.order.paid", "");
    dev.logged("has no contract named shop.order.sent").await;
    assert!(receiver.requests().is_empty());

    add_contract(&app, "shop.order.sent", "");
    receiver.accepts(2).await;
    await_status_problems(&app, &[]).await;
    dev.stop().await;

    // `serve` names a misspelled contract too.
    app.edit("shop.order.sent", "shop.order.snet");
    app.serve_fast().logged("shop.order.snet").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn held_records_stay_first_through_a_switch_to_serve_and_back() {
    let (app, receiver) = subscribed("").await;
    receiver.answer(|aggregate, _| if aggregate.starts_with("bad") { "422 No" } else { "200 OK" });

    // Each round adds an event to each of three rejected aggregates, and one that is delivered.
    let round = async |number: usize| {
        append(&app, "bad", 3, 3).await;
        append(&app, &format!("good{number}"), 1, 1).await;
        await_subscription(&app, json!({"held": 3, "stored": 3 * number, "unread": 0})).await;
        receiver.accepts(number).await;
    };

    let process = dev(&app).await;
    round(1).await;
    process.stop().await;

    let process = serve(&app).await;
    round(2).await;
    for (aggregate, broker) in [("good1-0", "The log in PostgreSQL"), ("good2-0", "Kafka")] {
        let page = event_page(&app, &process, aggregate).await;
        assert!(page.contains(&format!("{broker} has this event")), "{page}");
    }
    process.stop().await;

    let _dev = dev(&app).await;
    round(3).await;
    receiver.answer(|_, _| "200 OK");
    run_audited(&app, "inbox retry --all --no-input");
    await_row_count(&app, "inbox_hold", 0).await;

    // Three rounds of four events.
    assert_eq!(receiver.requests().iter().filter(|request| request.accepted).count(), 12);
    receiver.assert_each_once_in_order();
    await_status_problems(&app, &[]).await;
}

/// Up to 0.1.8, `dev` relayed to a journal file, and stored records under the Kafka topic's name
/// without a subscription row.
#[tokio::test(flavor = "multi_thread")]
async fn continues_on_a_development_database_of_0_1_8() {
    let (app, receiver) = subscribed("").await;
    receiver.answer(|aggregate, _| if aggregate == "bad-0" { "422 No" } else { "200 OK" });
    let process = dev(&app).await;
    append(&app, "good", 2, 1).await;
    append(&app, "bad", 2, 1).await;
    await_subscription(&app, json!({"held": 1, "stored": 2, "unread": 0})).await;

    run_audited(&app, "subscriptions pause billing");
    await_subscription(&app, json!({"state": "PAUSED"})).await;
    append(&app, "good", 2, 1).await;
    await_row_count(&app, "outbox_log", 6).await;
    process.stop().await;

    // Make the database look like one of that release. Migration 67 adds the log.
    let downgrade = format!(
        "SET search_path = countersign;
         DROP TABLE outbox_log CASCADE;
         DELETE FROM migration WHERE version = 67;
         TRUNCATE installation, inbox_subscription, inbox_partition, inbox_filter, inbox_pause, inbox_decision CASCADE;
         UPDATE outbox_window SET producer = 'journal' WHERE producer IS NOT NULL;
         UPDATE inbox_hold SET topic = '{}'",
        app.topic
    );
    sql(&app, &downgrade).await;

    let _process = dev(&app).await;

    // The four good events, of which two were unread. The three bad ones follow after the retry.
    receiver.accepts(4).await;
    append(&app, "bad", 1, 1).await;
    await_subscription(&app, json!({"held": 1, "unread": 0})).await;

    receiver.answer(|_, _| "200 OK");
    run_audited(&app, "inbox retry --all --no-input");
    receiver.accepts(7).await;
    await_row_count(&app, "inbox_hold", 0).await;
    receiver.assert_each_once_in_order();
}
