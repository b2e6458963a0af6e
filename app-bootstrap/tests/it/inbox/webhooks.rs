//! Webhook delivery keeps each key's order and respects its limits when a receiver is slow,
//! throttles or fails. Failing keys do not block the others, and delivery resumes automatically
//! after an outage.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on. `receiver.answer` chooses each response from the event's
//! aggregate and the number of earlier requests.

use crate::app::{TestApp, consumer, eventually, within};
use crate::receiver::{Receiver, append};
use rdkafka::message::{Headers as _, Message as _};
use sqlx::{AssertSqlSafe, Executor as _};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The condition for [`wait_for_stored`] that counts every stored record.
const ANY_RECORD: &str = "true";

async fn subscribed(settings: &str) -> (TestApp, Arc<Receiver>) {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    receiver.subscribe(&app, "billing", settings);
    (app, receiver)
}

async fn count_rows(app: &TestApp, from: &str) -> i64 {
    let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {from}")));
    query.fetch_one(&mut app.connect().await).await.unwrap()
}

/// Waits until this many rows of `inbox_hold` meet the SQL condition.
async fn wait_for_stored(app: &TestApp, condition: &str, expected: i64) {
    let rows = format!("countersign.inbox_hold WHERE {condition}");
    eventually(&rows, async || (count_rows(app, &rows).await == expected).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn slow_subscriptions_run_in_parallel_within_the_connection_limit_and_drain() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    for name in ["a", "b", "c", "d"] {
        receiver.subscribe(&app, name, "timeout = \"60s\"");
    }

    app.edit("[kafka]", "[postgres]\nmax-connections = 8\n[kafka]");
    receiver.stalled.send_replace(true);
    append(&app, "order", 100, 50).await;
    let relay = app.serve();

    // Each of the four subscriptions has the default of 32 requests in flight.
    receiver.accepts(4 * 32).await;
    let connections =
        "pg_stat_activity WHERE datname = current_database() AND application_name = 'countersign'";
    assert!((1..=8).contains(&count_rows(&app, connections).await));
    assert_eq!(receiver.requests().len(), 4 * 32);

    // Requests in flight at shutdown are recorded, so the next process does not repeat them.
    // The receiver answers them once the relay has given up its partitions (lanes).
    let release = async {
        eventually("the shutdown begins", async || {
            (count_rows(&app, "countersign.outbox_lane WHERE owner IS NOT NULL").await == 0)
                .then_some(())
        })
        .await;
        receiver.stalled.send_replace(false);
    };
    let (exit_code, ()) = tokio::join!(relay.stop(), release);
    assert_eq!(exit_code, Some(0));

    // Each of the four subscriptions gets each of the 100 events once.
    let _relay = app.serve();
    eventually("all are recorded", async || {
        (count_rows(&app, "countersign.inbox_consumption").await == 400).then_some(())
    })
    .await;
    assert_eq!(receiver.requests().len(), 400);
}

/// The database user may open 12 connections, so `preflight` warns (`?`) of the default pool of 16,
/// but not of 6.
#[tokio::test(flavor = "multi_thread")]
async fn preflight_checks_the_connection_limit() {
    let mut app = TestApp::ready().await;
    let user = format!(
        "CREATE ROLE {} LOGIN PASSWORD 'test' CONNECTION LIMIT 12 IN ROLE countersign_relay",
        app.topic
    );
    app.connect().await.execute(AssertSqlSafe(user)).await.unwrap();
    app.url = testkit::postgres::with_login(&app.url, &app.topic, "test");
    assert!(app.run(&["preflight"]).contains("? postgres.max-connections: 16"));
    app.edit("[kafka]", "[postgres]\nmax-connections = 6\n[kafka]");
    assert!(!app.run(&["preflight"]).contains("? "));
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn poison_keys_are_held_while_healthy_keys_are_delivered() {
    let (app, receiver) = subscribed("").await;
    receiver.answer(|aggregate, _| if aggregate.starts_with("bad") { "422 No" } else { "200 OK" });
    append(&app, "bad", 500, 200).await;

    let relay = app.serve();

    // Keep some requests succeeding, so that the rejections do not look like an outage.
    let mut healthy = 0;
    within(Duration::from_secs(180), "every poison key is held", async || {
        append(&app, &format!("good{healthy}"), 2, 1).await;
        healthy += 2;
        (count_rows(&app, "countersign.inbox_hold WHERE trouble IS NOT NULL").await == 200)
            .then_some(())
    })
    .await;

    receiver.accepts(healthy).await;
    receiver.assert_each_once_in_order();
    wait_for_stored(&app, ANY_RECORD, 500).await;
    wait_for_stored(&app, r#"failures @> '[{"status": 422, "excerpt": "private text"}]'"#, 200)
        .await;

    // The receiver's response body, `private text`, is stored with the failures, but must not be
    // logged.
    assert!(!relay.log().contains("private text"));
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn a_throttled_customer_does_not_starve_the_others() {
    const BURST: usize = 380;
    let (app, receiver) = subscribed(&format!("retry-schedule = {:?}", ["1s"; 20])).await;
    receiver.answer(|aggregate, _| {
        if aggregate.starts_with("limited") { "429 Too Many Requests" } else { "200 OK" }
    });

    // The control subscription gets the same events under the same load, and its receiver throttles
    // none.
    let control = Receiver::start(Duration::ZERO);
    control.subscribe(&app, "control", "");

    let _relay = app.serve();
    let (mut throttled_times, mut control_times) = (Vec::new(), Vec::new());
    for burst in 1..=3 {
        let started = Instant::now();

        // A burst has 20 events of throttled aggregates, spread among `BURST` others.
        for round in 0..10 {
            append(&app, &format!("limited{burst}.{round}"), 2, 2).await;
            append(&app, &format!("other{burst}.{round}"), BURST / 10, BURST).await;
        }

        receiver.accepts(burst * BURST).await;
        control.accepts(burst * (BURST + 20)).await;
        let time_to_last_success = |receiver: &Receiver| {
            let requests = receiver.requests();
            requests.iter().rfind(|request| request.accepted).unwrap().at - started
        };
        throttled_times.push(time_to_last_success(&receiver));
        control_times.push(time_to_last_success(&control));
    }

    // The first burst includes the startup.
    // From the second on, more aggregates are throttled than requests can be in flight.
    let throttled: Duration = throttled_times[1..].iter().sum();
    let unthrottled: Duration = control_times[1..].iter().sum();
    println!("{throttled:?} beside the throttled customer, and {unthrottled:?} without");
    assert!(throttled < 3 * unthrottled + Duration::from_secs(2));

    receiver.assert_each_once_in_order();

    // The throttled events of all three bursts.
    wait_for_stored(&app, ANY_RECORD, 60).await;
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn flapping_and_failing_receivers_need_no_operator() {
    let (app, receiver) = subscribed("").await;
    let _relay = app.serve();

    // Half of the first 60 requests fail.
    receiver.answer(|_, number| if number < 60 && number % 2 == 0 { "503 Busy" } else { "200 OK" });
    append(&app, "order", 100, 50).await;
    receiver.accepts(100).await;

    // When every request is rejected, that is an outage, so no record needs an operator.
    for (status, total) in [("400 Bad Request", 200), ("410 Gone", 300)] {
        receiver.answer(move |_, _| status);
        append(&app, "order", 100, 50).await;
        let reason = format!("circuit breaker is open (127.0.0.1 responded with {status})");
        eventually(&reason, async || {
            app.described().first()?["reasons"].to_string().contains(&reason).then_some(())
        })
        .await;
        receiver.answer(|_, _| "200 OK");
        receiver.accepts(total).await;
    }

    wait_for_stored(&app, ANY_RECORD, 0).await;
    receiver.assert_each_once_in_order();
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn applies_the_rate_limit_and_basic_authentication_of_the_profile() {
    let (app, receiver) = subscribed("rate-limit = 5\nbasic-auth = \"ada:hunter@2\"").await;
    append(&app, "order", 21, 21).await;
    let started = Instant::now();
    let _relay = app.serve();
    receiver.accepts(21).await;
    let last = &receiver.requests()[20];
    // At five requests a second, the 21st is due after four seconds.
    assert!(last.at - started >= Duration::from_millis(3_990));

    // That is `ada:hunter@2` in Base64.
    assert!(last.head.contains("authorization: Basic YWRhOmh1bnRlckAy"));
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn retry_after_pauses_every_key() {
    let (app, receiver) = subscribed("concurrency = 8").await;
    receiver.answer(|_, number| if number == 0 { "429 Slow\r\nretry-after: 4" } else { "200 OK" });
    append(&app, "first", 1, 1).await;
    let _relay = app.serve();

    // The other keys arrive during the pause, and find every request slot free.
    wait_for_stored(&app, ANY_RECORD, 1).await;
    append(&app, "order", 19, 19).await;
    receiver.accepts(20).await;

    let requests = receiver.requests();
    assert!(requests[1].at - requests[0].at >= Duration::from_secs(4));
}

/// Two delays allow three attempts. The first event fails twice before the restart and once after
/// it, and is then dead-lettered, which releases the second event.
#[tokio::test(flavor = "multi_thread")]
async fn retry_schedule_survives_a_restart_and_ends_in_a_dead_letter() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    let topic = format!("{}.dead", app.topic);
    app.create_topic(&topic, 1).await;
    receiver.subscribe(
        &app,
        "billing",
        &format!("retry-schedule = [\"100ms\", \"1h\"]\ndead-letter-topic = \"{topic}\""),
    );

    receiver.answer(|_, number| if number < 3 { "500 Error" } else { "200 OK" });
    append(&app, "order", 2, 1).await;
    let relay = app.serve();
    wait_for_stored(&app, "attempts = 2 AND retry_at > now() + '50 minutes'", 1).await;
    assert_eq!(relay.stop().await, Some(0));

    // End the one-hour backoff.
    app.connect()
        .await
        .execute("UPDATE countersign.inbox_hold SET retry_at = now()")
        .await
        .unwrap();

    let _relay = app.serve();
    receiver.accepts(1).await;
    wait_for_stored(&app, ANY_RECORD, 0).await;
    assert_eq!(
        Vec::from_iter(receiver.requests().iter().map(|request| request.sequence)),
        [1, 1, 1, 2]
    );

    let letters = consumer(&app.brokers, &topic, 1);
    let letter =
        eventually("a dead letter", async || Some(letters.poll(Duration::ZERO)?.ok()?.detach()))
            .await;
    let headers: BTreeMap<_, _> =
        letter.headers().unwrap().iter().map(|header| (header.key, header.value)).collect();
    assert!(headers["dead-letter-first-failure-ms"] < headers["dead-letter-last-failure-ms"]);
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn sends_credentials_and_headers_without_showing_them() {
    let (app, receiver) = subscribed("headers = \"X-Api-Key: hunter3\"\ntimeout = \"1s\"").await;

    // Put the login `ada:hunter@2` into the URL. Its Base64 form is expected below.
    app.edit("http://127", "http://ada:hunter%402@127");
    let append = r#"SELECT countersign.append('shop.order.placed', 'a', '{"customer": "Ada", "total": "1", "lines": []}',
                    traceparent => '00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01', tracestate => 'shop=1')"#;
    app.connect().await.execute(append).await.unwrap();
    receiver.stalled.send_replace(true);

    let relay = app.serve();

    // The unanswered request times out, and is sent again.
    receiver.accepts(2).await;
    wait_for_stored(&app, "failures -> 0 ->> 'reason' LIKE '%within 1s'", 1).await;

    let head = receiver.requests()[0].head.clone();
    for header in [
        "authorization: Basic YWRhOmh1bnRlckAy",
        "x-api-key: hunter3",
        "user-agent: Countersign/",
        "tracestate: shop=1",
    ] {
        assert!(head.contains(header), "{head}");
    }

    for shown in [app.run(&["config", "show"]), app.run(&["config", "show", "--json"]), relay.log()]
    {
        assert!(!shown.contains("hunter"), "{shown}");
    }
}

on_both_brokers!(an_event_that_was_in_flight_during_a_failover_is_sent_again);

/// A receiver that shares the database may have lost its commit in a failover, so its answer to a
/// request from before cannot be trusted. Rewriting the table `inbox_partition` looks like a
/// failover to the subscription.
async fn an_event_that_was_in_flight_during_a_failover_is_sent_again(app: TestApp) {
    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    receiver.stalled.send_replace(true);
    let _serving = app.serve();
    append(&app, "order", 1, 1).await;
    receiver.accepts(1).await;

    crate::wire::sql(&app, "VACUUM FULL countersign.inbox_partition").await;
    receiver.stalled.send_replace(false);
    super::topics::fixture::await_row_count(&app, "inbox_consumption", 1).await;
    assert_eq!(receiver.requests().len(), 2);
}
