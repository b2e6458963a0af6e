//! The same handlers without a worker: behind the webhook call, and in an application's test.

use crate::program::{Program, Worker};
use crate::shop::{CONTRACT, NO_SECOND_CHANCE, Shop, seconds};
use serde_json::json;
use testkit::service::app::TestApp;
use testkit::service::billing::{await_row_count, run_audited};

const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// A shop whose subscription posts to the program.
async fn with_webhook(program: &Program) -> (Shop, Worker) {
    let shop = Shop::closed(TestApp::migrated().await, NO_SECOND_CHANCE).await;
    let [port] = testkit::ports::reserve();
    let webhook = format!("url = 'http://127.0.0.1:{port}/'\nsecret = '{SECRET}'");
    shop.app.edit("delivery = 'worker'", &webhook);
    let shop = shop.opened().await;

    let port = port.to_string();
    let receiver =
        program.start(shop.url(), &[("MODE", "webhook"), ("PORT", &port), ("SECRET", SECRET)]);
    receiver.logged("listening").await;
    (shop, receiver)
}

pub(crate) async fn answers_a_subscriptions_webhooks(program: &Program) {
    let (shop, receiver) = with_webhook(program).await;
    shop.append("order", 2, json!({})).await;
    shop.applies(2).await;

    shop.append("bounce", 1, json!({"fail": "reject"})).await;
    shop.append("later", 1, json!({"later": 1, "until": shop.now().await + 3_600})).await;
    shop.append("wrapped", 1, json!({"fail": "wrapped"})).await;
    await_row_count(&shop.app, "inbox_hold WHERE trouble IS NOT NULL", 1).await;

    let bounce = shop.attempts("bounce-1").await;
    assert!(bounce.contains("422") && bounce.contains("bounced secret"), "{bounce}");
    assert_eq!(receiver.attempts_of("bounce-1"), ["1", "2", "3", "4", "5"]);
    assert!(shop.attempts("later-1").await.contains("503"));

    // Neither the response nor the log has the message of the handler's own error.
    let (wrapped, log) = (shop.attempts("wrapped-1").await, receiver.log());
    assert!(wrapped.contains("500") && wrapped.contains("InnerCause"), "{wrapped}");
    assert!(!wrapped.contains(" secret") && !log.contains(" secret"), "{wrapped}\n{log}");
}

/// Every retry has the record's time too, until an operator retries the held record.
pub(crate) async fn refuses_a_record_that_is_older_than_its_receipts(program: &Program) {
    let (shop, _receiver) = with_webhook(program).await;
    let purge = "INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now() + '1 day')";
    shop.execute(purge).await;
    shop.append("order", 1, json!({})).await;

    await_row_count(&shop.app, "inbox_hold WHERE trouble IS NOT NULL", 1).await;
    let attempts = shop.attempts("order-1").await;
    assert!(attempts.contains("older than"), "{attempts}");
    assert_eq!(shop.effects().await, 0);

    let listed = shop.app.run(&["inbox", "list"]);
    run_audited(&shop.app, &format!("inbox retry {}", listed.split(' ').next().unwrap()));
    shop.applies(1).await;
}

pub(crate) async fn runs_a_tests_events_without_serve(program: &Program) {
    let shop = Shop::closed(TestApp::migrated().await, "").await;
    shop.app.prepare();
    let contracts = shop.contracts();
    let run = async |scheduled: Option<(&str, &str)>| {
        let mut settings = vec![("MODE", "test"), ("CONTRACTS", contracts.to_str().unwrap())];
        settings.extend(scheduled);
        let mut test = program.start(shop.url(), &settings);
        let has_passed = test.exits_within(seconds(60)).await.success();

        let log = test.log();
        let applied = log.lines().filter_map(|line| line.strip_prefix("applied "));
        has_passed.then(|| applied.collect::<Vec<_>>().join(" ")).ok_or(log)
    };
    assert!(run(None).await.unwrap_err().contains("not marked as a test database"));

    shop.execute("SELECT countersign.prepare_test_database('{}')").await;
    shop.append("order", 2, json!({"cause": "invoice"})).await;
    let schedule = format!(
        r#"SELECT countersign.schedule(now() + interval '1 day', '{CONTRACT}', 'expiry', '{{"cause": "mail"}}')"#
    );
    shop.execute(&schedule).await;

    assert_eq!(run(None).await.unwrap(), "order-1 order-2 invoice invoice");
    assert_eq!(run(Some(("SCHEDULED", "1"))).await.unwrap(), "expiry mail");
    shop.applies(6).await;
}
