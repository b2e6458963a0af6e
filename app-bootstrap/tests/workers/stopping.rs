//! A stopping worker waits for its handlers only up to a limit.

use crate::program::{OUTSIDE, Program};
use crate::shop::{NO_SECOND_CHANCE, Shop, seconds};
use serde_json::json;
use testkit::service::billing::await_row_count;

const HEALTHY: (&str, &str) = ("IGNORE_PAYLOADS", "1");

/// One handler ends in time, one waits in its process, and one for the database.
pub(crate) async fn gives_a_transactions_claim_back_at_the_limit(program: &Program) {
    let shop = Shop::open(NO_SECOND_CHANCE).await;
    let mut worker = program.start(shop.url(), &[("STOP_SECONDS", "6")]);
    for (aggregate, payload) in [
        ("sleeping", json!({"sleep": 600})),
        ("querying", json!({"sql": "SELECT pg_sleep(600)::text"})),
        ("quick", json!({"sleep": 2})),
    ] {
        shop.append(aggregate, 1, payload).await;
        worker.logged(&format!("started {aggregate}")).await;
    }

    worker.terminate();
    assert!(worker.exits_within(seconds(15)).await.success());
    assert_eq!(shop.column("SELECT aggregate FROM effect").await, ["quick-1"]);
    assert_eq!(worker.count("cancelled sleeping-1"), usize::from(program.can_cancel()));

    let successor = program.start(shop.url(), &[HEALTHY]);
    shop.applies(3).await;
    assert_eq!(successor.attempts_of("sleeping-1"), ["1"]);
}

/// The claim of a handler that cannot be cancelled lapses, which costs an attempt.
pub(crate) async fn gives_an_outside_claim_back_once_its_handler_has_ended(program: &Program) {
    let shop = Shop::open("timeout = '15m'").await;
    let mut worker = program.start(shop.url(), &[&OUTSIDE[..], &[("STOP_SECONDS", "1")]].concat());
    shop.append("mail", 1, json!({"sleep": 600})).await;
    worker.logged("started mail-1").await;

    worker.terminate();
    assert!(worker.exits_within(seconds(15)).await.success());

    let successor = program.start(shop.url(), &[&OUTSIDE[..], &[HEALTHY]].concat());
    await_row_count(&shop.app, "inbox_consumption", 1).await;
    assert_eq!(successor.attempts_of("mail-1"), [if program.can_cancel() { "1" } else { "2" }]);
}

/// The handler's slot becomes free even if it cannot be cancelled.
pub(crate) async fn cancels_a_handler_at_its_deadline(program: &Program) {
    let shop = Shop::open("timeout = '3s'\nretry-schedule = ['1h']").await;
    let worker = program.start(shop.url(), &[&OUTSIDE[..], &[("CONCURRENCY", "1")]].concat());
    shop.append("hanging", 1, json!({"sleep": 600})).await;
    shop.attempts("hanging-1").await;

    shop.append("mail", 1, json!({})).await;
    await_row_count(&shop.app, "inbox_consumption", 1).await;
    assert_eq!(worker.count("cancelled hanging-1"), usize::from(program.can_cancel()));
}
