//! A subscription eventually delivers every event that its receiver would accept, and its status
//! stays accurate. Five failing keys open the circuit breaker, which treats the failures as an
//! outage and sends only probe requests.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on. `receiver.answer` chooses each response from the event's
//! aggregate and the number of earlier requests.

use super::topics::fixture::{await_row_count, await_subscription, query_column, run_audited};
use crate::app::{TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::receiver::{Receiver, append};
use crate::status::{await_status_problems, status};
use crate::wire::sql;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use testkit::service::backlog::{self, Backlog};
use testkit::service::billing::REASON;

const REJECTED: &str = "422 Unprocessable Content";

async fn subscribed(settings: &str) -> (TestApp, Arc<Receiver>) {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    use_least_privilege(&app).await;
    receiver.subscribe(&app, "billing", settings);
    (app, receiver)
}

/// The name of the first record that waits for a retry, as the `inbox` commands take it.
fn first_retrying(app: &TestApp) -> String {
    let list = app.run(&["--json", "inbox", "list", "--retrying"]);
    let first: Value = serde_json::from_str(list.lines().next().unwrap()).unwrap();
    first["record"].as_str().unwrap().to_owned()
}

async fn await_status_text(app: &TestApp, text: &str) {
    eventually(text, async || status(app).to_string().contains(text).then_some(())).await;
}

/// Five aggregates, each with a poison message and then ten good events.
async fn five_rejections(app: &TestApp, receiver: &Receiver) {
    append(app, "order", 5, 5).await;
    // The five events so far are the poison messages. Their sequences are unique in the outbox.
    let poison =
        query_column(app, "SELECT aggregate_sequence::text FROM countersign.outbox_event").await;
    receiver.answer_by_sequence(move |sequence| {
        if poison.contains(&sequence.to_string()) { REJECTED } else { "200 OK" }
    });
    append(app, "order", 50, 5).await;
}

/// Every aggregate starts with a rejected event, so no probe of the open circuit breaker can
/// succeed. The subscription must eventually dead-letter one of them and probe with the event
/// behind it.
#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_five_poison_messages_to_reach_the_events_behind_them() {
    let (app, receiver) = subscribed("dead-letter-topic = 'DEAD'").await;
    let topic = format!("{}.dead", app.topic);
    app.create_topic(&topic, 1).await;
    app.edit("'DEAD'", &format!("'{topic}'"));
    five_rejections(&app, &receiver).await;

    let serving = app.serve_fast();
    serving.logged("the circuit breaker is open").await;
    receiver.accepts(50).await;
    receiver.assert_each_once_in_order();
    await_row_count(&app, "inbox_dead_letter", 5).await;
    await_status_problems(&app, &["DEAD_LETTER"]).await;
}

/// Without a dead-letter topic, an operator must skip one poison message. The ten events behind it
/// then succeed and close the circuit breaker, and the other four poison messages are held.
#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn the_alert_for_five_poison_messages_names_the_skip_command() {
    let (app, receiver) = subscribed("").await;
    five_rejections(&app, &receiver).await;
    let _serving = app.serve_fast();
    await_status_text(&app, "countersign inbox skip").await;
    run_audited(&app, &format!("inbox skip {} --approval CHG-1", first_retrying(&app)));
    receiver.accepts(10).await;
    await_subscription(&app, json!({"state": "ACTIVE", "held": 4})).await;
}

/// One partition has 1,500 records of one key, followed by 20 records of other keys. Those 20 must
/// be sent before the busy key, whose records go one at a time, has had much more than 200
/// requests.
#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn other_keys_pass_the_backlog_of_a_busy_key() {
    let receiver = Receiver::start(Duration::from_millis(200));
    let app = {
        let (partitions, kafka_settings, subscription_settings) = (1, "", "");
        backlog::app(partitions, &[receiver.address], kafka_settings, subscription_settings).await
    };

    // `Backlog::new` takes a key prefix, the partitions and the number of records.
    Backlog { keys: 1, ..Backlog::new("busy", 0..1, 1_500) }.write(&app);
    Backlog::new("other", 0..1, 20).write(&app);

    let _serving = app.serve();
    let count = |prefix: &str| {
        receiver.requests().iter().filter(|request| request.aggregate.starts_with(prefix)).count()
    };
    eventually("either kind of key has advanced", async || {
        (count("other") == 20 || count("busy") > 200).then_some(())
    })
    .await;
    assert_eq!(count("other"), 20);

    receiver.assert_each_once_in_order();
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn widespread_rejections_page_until_the_records_are_retried() {
    let (app, receiver) = subscribed("").await;
    receiver.answer(|key, _| if key.starts_with("bad") { REJECTED } else { "200 OK" });
    let _serving = app.serve_fast();

    // Successes in between keep the circuit breaker closed.
    for round in 1..=5 {
        append(&app, &format!("bad{round}"), 3, 3).await;
        await_row_count(&app, "inbox_hold", 3 * round).await;
        append(&app, &format!("good{round}"), 6, 6).await;
        await_row_count(&app, "inbox_consumption", 6 * round).await;
    }

    await_subscription(&app, json!({"held": 15})).await;
    await_status_problems(&app, &["RECORDS_HELD"]).await;

    // Backdate everything by 20 minutes, because ten keys must have failed for 15 minutes to page.
    let earlier = "UPDATE countersign.inbox_hold SET stored_at = stored_at - interval '20 minutes',
                          failures = jsonb_set(failures, '{0,at}', to_jsonb((failures #>> '{0,at}')::timestamptz - interval '20 minutes'));
                   UPDATE countersign.inbox_consumption SET applied_at = applied_at - interval '20 minutes'";
    sql(&app, earlier).await;
    let page = status(&app)["problems"][0].clone();
    assert_eq!([&page["code"], &page["severity"]], ["SUBSCRIPTION_FAILING", "page"]);

    let (page, remedy) = (page.to_string(), "inbox retry --all --subscription billing");
    assert!(page.contains(remedy) && !page.contains("Retries continue"), "{page}");

    receiver.answer(|_, _| "200 OK");
    run_audited(&app, &format!("{remedy} --no-input"));

    // The 30 good events, and the 15 that were held.
    receiver.accepts(45).await;
    await_status_problems(&app, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn the_alert_for_a_dropped_connection_ends_with_its_record() {
    let (app, receiver) = subscribed("retry-schedule = ['10h']").await;
    receiver.answer(|_, _| Receiver::DROP);
    append(&app, "order", 1, 1).await;
    let _serving = app.serve_fast();
    await_subscription(&app, json!({"state": "STALLED", "retrying": 1})).await;
    await_status_text(&app, "the protocol exchange with the receiver failed").await;
    let record = first_retrying(&app);
    run_audited(&app, &format!("inbox hold {record}"));
    run_audited(&app, &format!("inbox skip {record} --approval CHG-1"));
    await_status_problems(&app, &[]).await;
}

/// An operator retries a held record while its receiver is still broken, so it goes into a ten-hour
/// backoff. It must still count as held. A bulk skip does not select it, but a bulk retry ends its
/// backoff.
#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn a_record_that_was_retried_too_early_is_counted_and_retried_again() {
    let (app, receiver) = subscribed("retry-schedule = ['10h']").await;
    receiver.answer(|_, _| "500 Broken");
    append(&app, "order", 2, 1).await;
    let _serving = app.serve_fast();
    await_row_count(&app, "inbox_hold", 2).await;

    let record = first_retrying(&app);
    run_audited(&app, &format!("inbox hold {record}"));
    run_audited(&app, &format!("inbox retry {record}"));
    // `released` marks a held record that an operator has retried.
    await_row_count(&app, "inbox_hold WHERE released AND retry_at > now()", 1).await;

    let status = await_status_problems(&app, &["RECORDS_HELD"]).await;
    let counts = &status["subscriptions"][0];
    assert_eq!([&counts["held"], &counts["retrying"], &counts["stored"]], [1, 0, 2]);

    // `inbox_bulk_item` lists the records that a bulk action has selected.
    app.output(&[&["inbox", "skip", "--all"][..], &REASON].concat());
    await_row_count(&app, "inbox_bulk_item", 0).await;

    receiver.answer(|_, _| "200 OK");
    run_audited(&app, "inbox retry --all --no-input");
    receiver.accepts(2).await;
    receiver.assert_each_once_in_order();
    await_status_problems(&app, &[]).await;
}

/// The receiver recovers, but never answers the next probe. The circuit breaker starts another
/// probe after 10 seconds instead of waiting for the 15-minute timeout, so the other seven events
/// are delivered.
#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn delivery_resumes_beside_a_probe_that_hangs() {
    let (app, receiver) = subscribed("timeout = '15m'\nconcurrency = 90").await;
    receiver.answer(|_, _| "503 Unavailable");
    append(&app, "order", 8, 8).await;
    let serving = app.serve_fast();
    serving.logged("the circuit breaker is open").await;
    await_row_count(&app, "inbox_hold", 8).await;

    // The guard keeps a request from arriving between the count and the new script.
    let hung_index = {
        let requests = receiver.requests();
        let next = requests.len();
        receiver.answer(move |_, earlier| if earlier == next { Receiver::HANG } else { "200 OK" });
        next
    };
    receiver.accepts(7).await;

    let requests = receiver.requests();
    let waited = requests[hung_index + 1].at - requests[hung_index].at;
    assert!(waited < Duration::from_secs(30), "{waited:?}");
}

/// The ratio compares the subscription's fetched bytes with those of a plain consumer.
#[tokio::test(flavor = "multi_thread")]
async fn fetches_a_compressed_backlog_about_once() {
    let (ratio, _) = backlog::fetch_ratio(10_000, "zstd").await;
    assert!(ratio <= 1.5, "{ratio}");
}
