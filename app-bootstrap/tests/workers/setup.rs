//! A worker explains a wrong set-up, and waits wherever a deploy may be about to correct it.

use crate::program::Program;
use crate::shop::{CONTRACT, Shop, seconds};
use serde_json::json;
use testkit::postgres::with_login;
use testkit::service::app::TestApp;

pub(crate) async fn logs_the_known_names_for_a_misspelled_one(program: &Program) {
    let shop = Shop::open("").await;
    let mut subscription = program.start(shop.url(), &[("SUBSCRIPTION", "biling")]);
    let mut contract = program.start(shop.url(), &[("CONTRACT", "shop.work.requestd")]);

    subscription.logged("those that do are: billing").await;
    contract.logged(&format!("its contracts are: {CONTRACT}")).await;
    assert!(subscription.is_running() && contract.is_running());
}

pub(crate) async fn waits_for_the_schema(program: &Program) {
    let shop = Shop::closed(TestApp::new().await, "").await;
    let worker = program.start(shop.url(), &[]);
    worker.logged("countersign migrate").await;

    let shop = shop.opened().await;
    shop.append("order", 1, json!({})).await;
    shop.applies(1).await;
}

pub(crate) async fn ends_at_once_without_its_role(program: &Program) {
    let shop = Shop::open("").await;
    let user = &shop.app.topic;
    shop.execute(&format!("CREATE ROLE {user} LOGIN PASSWORD 'worker'")).await;

    let mut worker = program.start(&with_login(shop.url(), user, "worker"), &[]);
    assert!(!worker.exits_within(seconds(30)).await.success());
    assert!(worker.log().contains("GRANT countersign_consumer"), "{}", worker.log());
}
