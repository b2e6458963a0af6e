//! When a webhook subscription is stalled, `countersign status` names the remedy, and suggests no
//! action that would not help.
//!
//! Five failing aggregates open the circuit breaker, which then sends only probe requests.
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on. `receiver.answer` chooses each status line from the event's
//! aggregate and the number of earlier requests.

use super::topics::fixture::{await_subscription, query_column, run_audited};
use crate::app::{TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::operator::actions::operator_api;
use crate::receiver::{Receiver, append};
use crate::relay::scale::http_get;
use crate::wire::sql;
use serde_json::json;
use std::time::Duration;

/// Waits until `status` prints `text`, and returns its output on one line.
async fn await_status(app: &TestApp, text: &str) -> String {
    eventually(text, async || {
        let printed = String::from_utf8(app.output(&["status"]).stdout).unwrap();
        let printed = Vec::from_iter(printed.split_whitespace()).join(" ");
        printed.contains(text).then_some(printed)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn names_the_remedy_for_each_status() {
    let app = TestApp::ready().await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    receiver.answer(|_, _| "500 Broken");
    append(&app, "order", 6, 6).await;
    let _serving = app.serve_fast();

    for (status, remedy) in [
        ("401 No", "401 Unauthorized. Check that the receiver has the subscription's `secret`"),
        ("403 No", "403 Forbidden. Check that the receiver has the subscription's `secret`"),
        ("404 No", "Check the subscription's `url`"),
        ("413 No", "Raise the request size limit"),
    ] {
        receiver.answer(move |_, _| status);

        // An event of a new aggregate, named after the status code, gets the new response.
        append(&app, &status[..3], 1, 1).await;
        await_status(&app, remedy).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn advises_no_skip_and_shows_no_past_attempt_for_rejected_events_without_successors() {
    let app = crate::operator::actions::app().await;
    let topic = format!("{}.dead", app.topic);
    app.create_topic(&topic, 1).await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", &format!("dead-letter-topic = '{topic}'"));
    receiver.answer(|_, _| "400 Rejected");
    append(&app, "order", 6, 6).await;

    let serving = app.serve_fast();
    await_status(&app, "the circuit breaker is open").await;
    let after_two_probes = receiver.requests().len() + 2;
    eventually("two probes", async || {
        (receiver.requests().len() >= after_two_probes).then_some(())
    })
    .await;
    let status = await_status(&app, "the circuit breaker is open").await;
    assert!(!status.contains("skip"), "{status}");

    // A retry that is overdue must not be shown with its past time.
    sql(&app, "UPDATE countersign.inbox_hold SET retry_at = '2020-02-02'").await;
    for text in [
        app.run(&["inbox", "list", "--retrying"]),
        app.run(&["subscriptions", "list"]),
        http_get(&operator_api(&serving).await, "/console/inbox"),
    ] {
        assert!(text.contains("as soon as possible") && !text.contains("2020-02"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn says_when_a_retry_after_ends_and_how_to_end_it() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    receiver
        .answer(|_, number| if number == 0 { "503 Busy\r\nretry-after: 3600" } else { "200 OK" });
    append(&app, "order", 1, 1).await;
    let _serving = app.serve();

    let status = await_status(&app, "the receiver asked for a pause").await;
    let (_, end) = status.split_once("resumes automatically at ").expect(&status);
    let (end, _) = end.split_once(',').unwrap();
    let is_in_an_hour = format!("SELECT ('{end}' - now() BETWEEN '55 min' AND '60 min')::text");
    assert_eq!(query_column(&app, &is_in_an_hour).await, ["true"], "{end}");

    eventually("the retry warns", async || {
        let printed = run_audited(&app, "subscriptions retry billing");
        printed.contains("Retry-After still applies").then_some(())
    })
    .await;

    // Pausing and unpausing the subscription ends the wait.
    run_audited(&app, "subscriptions pause billing");
    await_subscription(&app, json!({"state": "PAUSED"})).await;
    assert_eq!(receiver.requests().len(), 1);
    run_audited(&app, "subscriptions unpause billing");
    receiver.accepts(1).await;
}
