//! A handler can postpone its event, or give it up.

use crate::program::Program;
use crate::shop::{NO_SECOND_CHANCE, Shop, seconds};
use serde_json::json;
use testkit::service::app::TestApp;
use testkit::service::billing::await_row_count;

/// More aggregates are postponed than would open the circuit breaker.
pub(crate) async fn postpones_only_its_aggregate_across_a_restart(program: &Program) {
    let mut shop = Shop::open(NO_SECOND_CHANCE).await;
    let worker = program.start(shop.url(), &[]);
    shop.append("first", 1, json!({})).await;
    shop.applies(1).await;

    let until = shop.now().await + 15;
    shop.append("later", 6, json!({"later": 15, "until": until})).await;
    shop.append("later", 6, json!({})).await;
    await_row_count(&shop.app, "inbox_hold", 12).await;

    shop.append("other", 2, json!({})).await;
    shop.applies(3).await;
    let listed = shop.app.run(&["inbox", "list", "--retrying", "--failure", "POSTPONED"]);
    assert_eq!(listed.matches("0 failed attempts").count(), 6, "{listed}");
    assert_eq!(shop.problems(), [""; 0]);

    // The first event runs twice, and neither the restart nor its successor makes that sooner.
    shop.restart().await;
    shop.applies(15).await;
    assert_eq!(worker.attempts_of("later-1"), ["1"; 3]);
}

pub(crate) async fn reports_an_event_that_is_postponed_beyond_the_schedule(program: &Program) {
    let shop = Shop::open("retry-schedule = ['1h', '2h']").await;
    let _worker = program.start(shop.url(), &[]);
    let until = shop.now().await + 86_400;

    // After two hours, a record that was failing would be reported.
    shop.append("within", 1, json!({"later": 2 * 3_600, "until": until})).await;
    await_row_count(&shop.app, "inbox_hold", 1).await;
    shop.reports_within(seconds(20), &[]).await;

    shop.append("beyond", 1, json!({"later": 4 * 3_600, "until": until})).await;
    shop.reports_within(seconds(20), &["DELIVERY_RETRIED"]).await;
}

pub(crate) async fn holds_rejected_events_after_one_run(program: &Program) {
    let shop = Shop::open("").await;
    let worker = program.start(shop.url(), &[]);
    shop.append("bounce", 6, json!({"fail": "reject"})).await;
    await_row_count(&shop.app, "inbox_hold WHERE trouble IS NOT NULL", 6).await;

    shop.reports_within(seconds(20), &["RECORDS_HELD"]).await;
    assert_eq!((worker.count("started bounce"), shop.effects().await), (6, 0));
    assert!(shop.attempts("bounce-1").await.contains("bounced secret"));
    assert!(!worker.log().contains("bounced secret"), "{}", worker.log());
}

pub(crate) async fn pages_for_widespread_rejections(program: &Program) {
    // Held events page once they are 15 minutes old.
    let shop = Shop::open("").await;
    let worker = program.start(shop.url(), &[]);
    shop.append("bounce", 10, json!({"fail": "reject"})).await;
    await_row_count(&shop.app, "inbox_hold WHERE trouble IS NOT NULL", 10).await;
    let age = "UPDATE countersign.inbox_hold
                  SET failures = jsonb_set(failures, '{0,at}', to_jsonb(now() - interval '16 minutes'))";
    shop.execute(age).await;
    shop.reports_within(seconds(20), &["SUBSCRIPTION_FAILING", "RECORDS_HELD"]).await;
    drop((worker, shop));

    // Dead letters page at once, until three times as many events have been applied.
    let app = TestApp::ready().await;
    let dead_letters = format!("{}.dead", app.topic);
    app.create_topic(&dead_letters, 1).await;
    let shop = Shop::closed(app, &format!("dead-letter-topic = '{dead_letters}'")).await;
    shop.app.use_kafka();
    let shop = shop.opened().await;
    let worker = program.start(shop.url(), &[]);

    shop.append("bounce", 9, json!({"fail": "reject"})).await;
    await_row_count(&shop.app, "inbox_dead_letter", 9).await;
    shop.reports_within(seconds(20), &["DEAD_LETTER"]).await;
    shop.append("tenth", 1, json!({"fail": "reject"})).await;
    shop.reports_within(seconds(20), &["SUBSCRIPTION_FAILING", "DEAD_LETTER"]).await;

    shop.append("order", 31, json!({})).await;
    shop.reports_within(seconds(30), &["DEAD_LETTER"]).await;
    assert_eq!(worker.count("started bounce"), 9);
}

/// It would offer an event with an outcome that it does not know again at once.
pub(crate) async fn an_older_serve_sees_ordinary_failures(program: &Program) {
    let mut shop = Shop::closed(TestApp::migrated().await, NO_SECOND_CHANCE).await;
    shop.app.prepare();
    shop.app.binary = Some(crate::release::released_binary());
    let _serve = shop.app.serve();
    shop.app.binary = None;

    // That release counts an attempt if no worker is running.
    let worker = program.start(shop.url(), &[]);
    await_row_count(&shop.app, "inbox_handler", 1).await;
    shop.append("later", 1, json!({"later": 1, "until": shop.now().await + 3_600})).await;
    shop.append("bounce", 1, json!({"fail": "reject"})).await;
    await_row_count(&shop.app, "inbox_hold WHERE trouble IS NOT NULL", 1).await;

    assert!(shop.attempts("later-1").await.contains("the worker's handler failed"));
    assert_eq!([worker.count("started later"), worker.count("started bounce")], [1, 5]);
}
