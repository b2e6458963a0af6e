//! A replay reads a subscription's topic again, and delivers the events that the inbox lacks. It
//! reports how many it will deliver and has delivered, and has the retries and the rate limit of
//! live delivery.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on.

use super::topics::fixture::{await_row_count, await_subscription, query_column, run_audited};
use crate::app::{Serving, TestApp, eventually};
use crate::history::erasure::erase;
use crate::receiver::{Receiver, append};
use crate::wire::{sql, wait_until_delivered};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

on_both_brokers!(
    counts_what_it_delivers_and_what_it_ignores,
    retries_and_holds_a_failing_event_while_other_keys_continue,
    shares_the_rate_limit_with_live_requests,
);

/// Starts a subscription after `events` events of three keys, so that only a replay delivers those.
async fn subscribe_late(app: &TestApp, events: usize, settings: &str) -> (Serving, Arc<Receiver>) {
    let relay = app.serve_fast();
    append(app, "old", events, 3).await;
    wait_until_delivered(app).await;
    relay.stop().await;

    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(app, "billing", &format!("start = 'latest'\n{settings}"));
    let serving = app.serve_fast();
    await_subscription(app, json!({"state": "ACTIVE"})).await;
    (serving, receiver)
}

/// Previews a replay of the whole topic, with the id `again`.
async fn count_replay(app: &TestApp) -> Value {
    let topic = query_column(app, "SELECT topic FROM countersign.inbox_subscription").await;
    run_audited(app, &format!("replay count billing --topic {} --key again", topic[0]));
    await_replay(app, "matched IS NOT NULL").await
}

/// Waits until the replay's row meets the SQL condition, and returns the output of `replay show`.
async fn await_replay(app: &TestApp, condition: &str) -> Value {
    await_row_count(app, &format!("inbox_replay WHERE {condition}"), 1).await;
    app.run(&["--json", "replay", "show", "again"]).parse().unwrap()
}

async fn counts_what_it_delivers_and_what_it_ignores(app: TestApp) {
    let (_serving, receiver) = subscribe_late(&app, 6, "timeout = '1s'").await;
    append(&app, "new", 5, 1).await;
    await_row_count(&app, "inbox_consumption", 5).await;
    erase(&app, "--aggregate old-0").await;

    // An erasure deletes an event from a log, but not from Kafka.
    let is_log = app.run(&["subscriptions", "list"]).contains("@shop-events");
    let erased = if is_log { Value::Null } else { json!(2) };
    let ignored = |replay: &Value| {
        ["ignoredAsApplied", "ignoredAsErased"].map(|cause| replay[cause]["count"].clone())
    };

    // Of the six old events, the two of `old-0` are erased. The five new ones are already applied.
    let preview = count_replay(&app).await;
    assert_eq!(preview["toDeliver"], 4, "{preview}");
    assert_eq!(ignored(&preview), [json!(5), erased], "{preview}");
    assert_eq!(preview["ignoredAsApplied"]["eventIds"].as_array().unwrap().len(), 5);

    run_audited(&app, "replay begin again");
    let result = await_replay(&app, "state = 'DONE'").await;
    assert_eq!((&result["delivered"], ignored(&result)), (&json!(4), ignored(&preview)));
    assert_eq!(receiver.requests().len(), 5 + 4);

    let text = app.run(&["replay", "show", "again"]);
    assert!(text.contains("delivered: 4") && text.contains("ignored as already applied"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_names_skipped_held_retrying_and_blocked_events() {
    let app = super::log::app().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "retry-schedule = ['10h']");
    receiver.answer(|aggregate, _| if aggregate == "good-0" { "200 OK" } else { "500 Broken" });
    append(&app, "good", 1, 1).await;
    append(&app, "bad", 3, 3).await;
    append(&app, "bad", 2, 1).await;
    let _serving = app.serve_fast();
    await_subscription(&app, json!({"retrying": 3, "stored": 5, "unread": 0})).await;

    // The first event of `bad-0` is held, with two more behind it. That of `bad-1` is skipped.
    let listed = app.run(&["inbox", "list", "--retrying"]);
    let record = |aggregate| {
        let line = listed.lines().find(|line| line.contains(aggregate)).unwrap();
        line.split(' ').next().unwrap()
    };
    run_audited(&app, &format!("inbox hold {}", record("order bad-0")));
    run_audited(&app, &format!("inbox skip {} --approval CHG-1", record("order bad-1")));

    let preview = count_replay(&app).await;
    let counts = ["ignoredAsApplied", "ignoredAsSkipped", "held", "retrying", "blocked"]
        .map(|fate| preview[fate]["count"].as_u64());
    assert_eq!(counts, [1, 1, 1, 1, 2].map(Some), "{preview}");
    assert_eq!(preview["toDeliver"], 0, "{preview}");

    let text = app.run(&["replay", "show", "again"]);
    for line in ["ignored as skipped by an operator: 1", "retries or skips them: 1", "key: 2"] {
        assert!(text.contains(line), "{text}");
    }
}

async fn retries_and_holds_a_failing_event_while_other_keys_continue(app: TestApp) {
    let (_serving, receiver) = subscribe_late(&app, 9, "retry-schedule = ['10ms', '10ms']").await;
    receiver.answer(|aggregate, _| if aggregate == "old-1" { "500 Broken" } else { "200 OK" });
    count_replay(&app).await;
    run_audited(&app, "replay begin again");

    // The other two keys' six events arrive. The first of `old-1` is held after three attempts.
    receiver.accepts(6).await;
    await_subscription(&app, json!({"held": 1, "stored": 3})).await;
    assert_eq!(receiver.requests().iter().filter(|request| !request.accepted).count(), 3);

    receiver.answer(|_, _| "200 OK");
    run_audited(&app, "inbox retry --all --no-input");
    assert_eq!(await_replay(&app, "state = 'DONE'").await["delivered"], 9);
    receiver.assert_each_once_in_order();
}

async fn shares_the_rate_limit_with_live_requests(app: TestApp) {
    let (_serving, receiver) = subscribe_late(&app, 20, "rate-limit = 20").await;
    count_replay(&app).await;
    run_audited(&app, "replay begin again");
    receiver.accepts(1).await;
    append(&app, "new", 20, 5).await;
    receiver.accepts(40).await;

    // Forty requests take two seconds. With a limit of its own, each half would take one.
    let requests = receiver.requests();
    let elapsed = requests[39].at - requests[0].at;
    assert!(elapsed > Duration::from_millis(1_500), "{elapsed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_replay_no_longer_says_that_it_is_stalled() {
    let app = super::log::app().await;
    let (_serving, receiver) = subscribe_late(&app, 3, "retry-schedule = ['10ms']").await;
    count_replay(&app).await;

    // `trouble` has the reason why a replay is stalled. A report of progress would clear it, so
    // this trigger keeps it set until the replay finishes.
    let stall = "CREATE FUNCTION public.stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
                 NEW.trouble := 'a passing outage'; RETURN NEW; END $$; \
                 CREATE TRIGGER stall BEFORE UPDATE ON countersign.inbox_replay FOR EACH ROW \
                 WHEN (NEW.state = 'RUNNING') EXECUTE FUNCTION public.stall()";
    sql(&app, stall).await;
    receiver.answer(|_, _| "500 Broken");
    run_audited(&app, "replay begin again");
    await_subscription(&app, json!({"held": 3})).await;
    assert!(app.run(&["replay", "show", "again"]).contains("a passing outage"));

    receiver.answer(|_, _| "200 OK");
    run_audited(&app, "inbox retry --all --no-input");
    let finished = await_replay(&app, "state = 'DONE'").await;
    assert!(!finished.to_string().contains("a passing outage"), "{finished}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_keeps_a_counted_selection_for_a_day_and_then_cancels_it() {
    let app = super::log::app().await;
    let (_serving, receiver) = subscribe_late(&app, 6, "").await;
    let remove_all = "SELECT countersign.remove_old('0 s', 1000)";

    // Retention deletes only events that reconciliation has checked.
    let unreconciled = "outbox_account WHERE checked_below <= (SELECT max(position) FROM countersign.outbox_event)";
    await_row_count(&app, unreconciled, 0).await;

    assert_eq!(count_replay(&app).await["matched"], 6);
    sql(&app, remove_all).await;
    await_row_count(&app, "outbox_event", 6).await;

    sql(&app, "UPDATE countersign.inbox_replay SET asked_at = now() - interval '2 days'").await;
    eventually("retention deletes the events", async || {
        sql(&app, remove_all).await;
        let left = query_column(&app, "SELECT event_id FROM countersign.outbox_event").await;
        left.is_empty().then_some(())
    })
    .await;

    let cancelled = await_replay(&app, "state = 'CANCELLED'").await;
    assert!(cancelled.to_string().contains("deleted after they were counted"), "{cancelled}");
    assert!(receiver.requests().is_empty());
}
