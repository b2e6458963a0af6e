//! A worker subscription applies each event once and in order, although workers crash, `serve` is
//! killed or the database fails over.
//!
//! A worker claims events from the database, in several concurrent *slots*, and inserts one row of
//! `effect` for each. `append(&app, prefix, n, k)` appends `n` events that cycle through `k`
//! aggregates, named `prefix-0`, `prefix-1` and so on. `await_effects(&app, n)` waits for `n`
//! effects, and asserts that each event has exactly one, in its aggregate's order.

use super::worker::{Handling, PLACED, Worker, await_effects, subscribe};
use super::{await_held, is_of};
use crate::app::TestApp;
use crate::inbox::topics::fixture::{await_subscription, query_column};
use crate::receiver::append;
use crate::status::await_status_problems;
use serde_json::json;
use std::time::Duration;
use testkit::server::Server;
use testkit::wait::{eventually, pass};

const MANY_RETRIES: &str =
    "timeout = '1s'\nretry-schedule = ['1s', '1s', '1s', '1s', '1s', '1s', '1s', '1s']";

fn slow_worker(app: &TestApp) -> Worker {
    let slots = 4;
    Worker::with(app, PLACED, slots, |_| Handling::CommitAfter(Duration::from_millis(20)))
}

/// Waits for at least this many effects.
async fn await_some_effects(app: &TestApp, count: usize) {
    let effects = async || query_column(app, "SELECT event FROM public.effect").await.len();
    eventually("events are applied", async || (effects().await >= count).then_some(())).await;
}

on_both_brokers!(a_killed_worker_and_a_killed_serve_lose_and_repeat_nothing);

async fn a_killed_worker_and_a_killed_serve_lose_and_repeat_nothing(app: TestApp) {
    subscribe(&app, MANY_RETRIES).await;
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();

    // With Kafka, the killed process's partitions are reassigned only after its session timeout.
    if profile.contains("brokers = ") {
        app.edit("[kafka]", "[kafka]\nsession-timeout = \"6s\"");
    }
    let (doomed, _survivor) = (slow_worker(&app), slow_worker(&app));
    let mut serving = app.serve_fast();
    append(&app, "order", 600, 20).await;

    await_some_effects(&app, 100).await;
    drop(doomed);
    await_some_effects(&app, 200).await;
    serving.kill();
    let _serving = app.serve_fast();

    await_effects(&app, 600).await;
    await_subscription(&app, json!({ "lag": 0 })).await;
}

/// Each crash also fails the requests of the worker's other slots.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_crashes_a_worker_with_many_slots_is_held_and_no_other() {
    let app = crate::inbox::log::app().await;
    subscribe(&app, "timeout = '1s'\nretry-schedule = ['1s', '1s', '1s', '1s']").await;
    let slots = 12;
    let _worker = Worker::with(&app, PLACED, slots, |event| {
        if is_of(event, "poison-0") {
            Handling::Crash
        } else {
            Handling::CommitAfter(Duration::from_millis(100))
        }
    });
    let _serving = app.serve_fast();
    append(&app, "order", 30, 15).await;
    append(&app, "poison", 1, 1).await;
    append(&app, "later", 30, 15).await;

    await_effects(&app, 60).await;
    await_held(&app).await;
    assert!(app.run(&["inbox", "list"]).contains("order poison-0"));
}

/// The standby has the events, which are in Kafka, but neither their effects nor their inbox rows.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_that_loses_effects_applies_their_events_again() {
    let mut server = Server::start("postgres", &[]);
    let brokers = testkit::environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    let app = TestApp::on(server.url().await, brokers).await;
    app.prepare();
    subscribe(&app, MANY_RETRIES).await;
    append(&app, "order", 300, 10).await;
    let _serving = app.serve_fast();
    let worker = slow_worker(&app);
    await_some_effects(&app, 20).await;
    drop(worker);

    let standby = server.copy().await;
    let _worker = slow_worker(&app);
    await_some_effects(&app, 200).await;

    // Fail over by replacing the server's files with the older copy.
    server.kill().await;
    std::fs::remove_dir_all(server.folder()).unwrap();
    std::fs::rename(standby, server.folder()).unwrap();
    pass(Duration::from_millis(500)).await;
    server.start_again().await;

    await_effects(&app, 300).await;
    await_subscription(&app, json!({ "lag": 0 })).await;
    await_status_problems(&app, &[]).await;
}
