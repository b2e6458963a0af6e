//! With PostgreSQL as the broker, one process at a time delivers a subscription, and another takes
//! over if it fails. Delivery does not wait for unrelated open transactions, and needs no session
//! state, so it works through a connection pooler.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on. `billing.receives(n)` waits for `n` events in total.

use super::{await_checkpoint, subscribed};
use crate::app::{TestApp, eventually};
use crate::inbox::subscriptions::failing::await_findings;
use crate::inbox::topics::fixture::await_row_count;
use crate::receiver::append;
use sqlx::Executor as _;
use sqlx::postgres::PgConnectOptions;
use testkit::pooler::Pooler;

#[tokio::test(flavor = "multi_thread")]
async fn delivers_in_order_while_processes_freeze_and_die() {
    let (app, billing) = subscribed("").await;
    let frozen = app.serve_fast();
    append(&app, "order", 50, 10).await;
    billing.receives(50).await;

    // The second process stands by, and is ready.
    let mut killed = app.serve_fast();
    eventually("both are ready", async || {
        let ready = app.described().iter().filter(|process| process["ready"] == true).count();
        (ready == 2).then_some(())
    })
    .await;

    // The first freezes with records in memory and ten requests in flight, one per aggregate.
    billing.withhold_responses();
    append(&app, "order", 50, 10).await;
    billing.receives(60).await;
    testkit::server::stop(frozen.id()).await;
    billing.release_responses();
    billing.receives(100).await;

    // The second, which has taken over, is killed in the same state.
    billing.withhold_responses();
    append(&app, "order", 50, 10).await;
    billing.receives(110).await;
    killed.kill();
    billing.release_responses();

    // The frozen process wakes up beside a new one, and must not disturb the order.
    let _restarted = app.serve_fast();
    testkit::server::resume(frozen.id());
    append(&app, "order", 50, 10).await;
    billing.receives(200).await;
    billing.assert_order();

    await_checkpoint(&app, "billing", 200).await;
    await_findings(&app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_delays_no_event_and_loses_none() {
    let (app, billing) = subscribed("").await;
    let _serving = app.serve();
    let mut open = app.connect().await;
    let early = r#"BEGIN ISOLATION LEVEL REPEATABLE READ;
        SELECT countersign.append('shop.order.placed', 'slow', '{"customer": "Ada", "total": "1", "lines": []}')"#;
    open.execute(early).await.unwrap();

    append(&app, "order", 20, 5).await;
    billing.receives(20).await;

    open.execute("COMMIT").await.unwrap();
    billing.receives(21).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_processes_deliver_through_a_pooler_in_transaction_mode() {
    let (app, billing) = subscribed("").await;

    // Route the relay's database user through the pooler.
    let (_, server) = app.url.split_once('@').unwrap();
    let direct = format!("postgres://{}_relay:test@{server}", app.topic);
    let options: PgConnectOptions = direct.parse().unwrap();
    let pooler = Pooler::start(&options).await;
    app.edit(&direct, &pooler.url(&options));

    let first = app.serve_with("countersign.toml", &[TestApp::SHORT_INTERVALS]);
    append(&app, "order", 50, 10).await;
    billing.receives(50).await;

    let second = app.serve();
    await_row_count(&app, "outbox_worker", 2).await;
    assert_eq!(first.stop().await, Some(0));
    append(&app, "order", 50, 10).await;
    billing.receives(100).await;

    billing.assert_order();
    assert_eq!(second.warnings(), "");
}
