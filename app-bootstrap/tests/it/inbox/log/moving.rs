//! A destination can move from its log, the table that serves as its broker in PostgreSQL, to
//! Kafka. It cannot move back. The test follows the runbook: freeze appends, drain, and publish.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on.

use super::{app, await_checkpoint};
use crate::inbox::subscriptions::failing::await_findings;
use crate::inbox::topics::fixture::{await_row_count, await_subscription, run_audited};
use crate::receiver::{Receiver, append};
use crate::wire::assert_fails;
use serde_json::json;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn the_move_to_kafka_keeps_held_records_first_and_posts_nothing_twice() {
    let (app, receiver) = (app().await, Receiver::start(Duration::ZERO));
    receiver.subscribe(&app, "billing", "");
    receiver.answer(|aggregate, _| if aggregate == "order-1" { "422 No" } else { "200 OK" });
    let serving = app.serve_fast();

    // Of the four aggregates, `order-1` is rejected: one record is held, and two wait behind it.
    append(&app, "order", 12, 4).await;
    await_subscription(&app, json!({"held": 1, "stored": 3, "unread": 0})).await;

    // The move is refused while the subscription has unread events.
    run_audited(&app, "subscriptions pause billing");
    await_subscription(&app, json!({"state": "PAUSED"})).await;
    append(&app, "order", 4, 4).await;
    await_subscription(&app, json!({"unread": 4})).await;
    run_audited(&app, "outbox freeze");
    serving.stop().await;
    app.use_kafka();
    assert_fails(&app, &["contracts", "publish"], "subscription billing has unread events");

    app.use_log();
    run_audited(&app, "subscriptions unpause billing");
    let serving = app.serve_fast();

    // Once all 16 events are read, the move succeeds.
    await_checkpoint(&app, "billing", 16).await;
    serving.stop().await;

    app.use_kafka();
    app.run(&["contracts", "publish"]);
    let serving = app.serve_fast();
    run_audited(&app, "outbox unfreeze");
    append(&app, "order", 8, 4).await;

    // There are now 24 events, and the six of `order-1` are stored.
    await_row_count(&app, "inbox_hold", 6).await;
    receiver.accepts(18).await;

    receiver.answer(|_, _| "200 OK");
    run_audited(&app, "inbox retry --all --no-input");
    await_row_count(&app, "inbox_hold", 0).await;
    await_findings(&app, &[]).await;
    assert_eq!(receiver.requests().iter().filter(|request| request.accepted).count(), 24);
    receiver.assert_each_once_in_order();

    // Only the eight events from after the move went through Kafka.
    assert_eq!(app.records(8).await.len(), 8);

    run_audited(&app, "outbox freeze");
    serving.stop().await;
    app.use_log();
    assert_fails(&app, &["contracts", "publish"], "cannot follow it to PostgreSQL");
}
