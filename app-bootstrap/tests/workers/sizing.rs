//! A worker's own way of claiming makes no handler fail.

use crate::program::Program;
use crate::shop::{NO_SECOND_CHANCE, Shop};
use serde_json::json;

pub(crate) async fn causes_no_serialization_failure(program: &Program) {
    let shop = Shop::open(NO_SECOND_CHANCE).await;
    let database = &shop.app.topic;
    shop.execute(&format!(
        "ALTER DATABASE {database} SET default_transaction_isolation = serializable"
    ))
    .await;

    let _workers = [program.start(shop.url(), &[]), program.start(shop.url(), &[])];
    for _ in 0..10 {
        shop.append("order", 30, json!({"sleep": 0.01})).await;
    }
    shop.applies(300).await;

    let runs = "SELECT isolation || ' ' || max(number) FROM effect GROUP BY isolation";
    assert_eq!(shop.column(runs).await, ["serializable 300"]);
}

/// An event would time out if it waited for a connection behind seven others.
pub(crate) async fn works_with_a_small_pool(program: &Program) {
    for pool in ["1", "2"] {
        let shop = Shop::open("timeout = '6s'\nretry-schedule = ['1h']").await;
        let _worker = program.start(shop.url(), &[("POOL", pool)]);

        shop.append("order", 12, json!({"sleep": 1})).await;
        shop.applies(12).await;
    }
}

/// Together, these handlers take longer than the default `timeout`.
pub(crate) async fn claims_no_more_than_blocking_handlers_can_finish(program: &Program) {
    let shop = Shop::open("retry-schedule = ['1h']").await;
    let _worker = program.start(shop.url(), &[]);

    shop.append("order", 8, json!({"block": 2.5})).await;
    shop.applies(8).await;
}
