//! Handlers that run outside a transaction.

use crate::program::{OUTSIDE, Program};
use crate::shop::{CONTRACT, NO_SECOND_CHANCE, Shop};
use serde_json::json;
use testkit::service::app::TestApp;
use testkit::service::billing::await_row_count;
use testkit::wait::eventually;

/// The handlers wait for longer than a claim lasts without a renewal.
pub(crate) async fn two_hundred_handlers_wait_without_a_connection(program: &Program) {
    let shop = Shop::open(&format!("concurrency = 200\n{NO_SECOND_CHANCE}")).await;
    let sizes = [("CONCURRENCY", "200"), ("POOL", "2")];
    let worker = program.start(shop.url(), &[OUTSIDE, sizes].concat());
    shop.append("mail", 200, json!({"sleep": 30})).await;

    eventually("all handlers run", async || (worker.count("started mail") == 200).then_some(()))
        .await;
    assert_eq!(worker.count("finished mail"), 0);
    await_row_count(&shop.app, "inbox_consumption", 0).await;
    let transactions = "SELECT query FROM pg_stat_activity
                         WHERE datname = current_database() AND state = 'idle in transaction'
                           AND state_change < now() - interval '1 second'";
    eventually("no transaction waits", async || {
        shop.column(transactions).await.is_empty().then_some(())
    })
    .await;
    assert_eq!(worker.count("finished mail"), 0);

    await_row_count(&shop.app, "inbox_consumption", 200).await;
    assert_eq!([worker.count("started mail"), worker.count("finished mail")], [200, 200]);
}

pub(crate) async fn keeps_a_claim_while_transactions_have_the_whole_pool(program: &Program) {
    const MAIL: &str = "shop.mail.requested";
    let shop = Shop::closed(TestApp::migrated().await, NO_SECOND_CHANCE).await;
    shop.write_contract(MAIL);
    shop.app.edit(&format!("'{CONTRACT}'"), &format!("'{CONTRACT}', '{MAIL}'"));
    let shop = shop.opened().await;

    let worker = program.start(shop.url(), &[("OUTSIDE_CONTRACT", MAIL), ("POOL", "1")]);
    shop.execute(&format!(r#"SELECT countersign.append('{MAIL}', 'mail-1', '{{"sleep": 15}}')"#))
        .await;
    worker.logged("started mail-1").await;
    shop.append("order", 1, json!({"sleep": 25})).await;

    shop.applies(1).await;
    await_row_count(&shop.app, "inbox_consumption", 2).await;
    assert_eq!(worker.count("started mail-1"), 1);
}

/// The aggregate's next event waits for that second run.
pub(crate) async fn runs_again_after_a_kill(program: &Program) {
    let shop = Shop::open("timeout = '15m'").await;
    let doomed = program.start(shop.url(), &OUTSIDE);
    shop.append("mail", 1, json!({"sleep": 600})).await;
    shop.append("mail", 1, json!({})).await;
    doomed.logged("started mail-1").await;
    drop(doomed);

    let survivor = program.start(shop.url(), &[&OUTSIDE[..], &[("IGNORE_PAYLOADS", "1")]].concat());
    await_row_count(&shop.app, "inbox_consumption", 2).await;
    assert_eq!(survivor.attempts_of("mail-1"), ["2", "1"]);
}

/// Each handler waits briefly, during which the worker could claim the others. On one event loop,
/// they then take longer than the default `timeout`.
pub(crate) async fn claims_no_more_outside_handlers_than_a_blocked_process_can_finish(
    program: &Program,
) {
    let shop = Shop::open("retry-schedule = ['1h']").await;
    let worker = program.start(shop.url(), &OUTSIDE);

    shop.append("mail", 8, json!({"sleep": 0.04, "block": 3})).await;
    await_row_count(&shop.app, "inbox_consumption", 8).await;
    assert_eq!(worker.count("started mail"), 8);
}
