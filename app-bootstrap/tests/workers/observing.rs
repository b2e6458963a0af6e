//! What a handler, its log, its traces and the metrics show about an attempt.

use crate::program::Program;
use crate::shop::{CONTRACT, NO_SECOND_CHANCE, Shop};
use serde_json::json;
use testkit::service::app::{TestApp, get};
use testkit::wait::eventually;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PRODUCER_SPAN: &str = "00f067aa0ba902b7";

pub(crate) async fn numbers_the_attempts(program: &Program) {
    let shop = Shop::open("retry-schedule = ['100ms', '100ms']").await;
    let worker = program.start(shop.url(), &[]);
    shop.append("order", 1, json!({"fail_attempts": 2})).await;
    shop.append("order", 1, json!({})).await;

    shop.applies(2).await;
    assert_eq!(worker.attempts_of("order-1"), ["1", "2", "3", "1"]);
}

pub(crate) async fn exports_the_handlers_times_and_the_open_requests(program: &Program) {
    let shop = Shop::closed(TestApp::migrated().await, NO_SECOND_CHANCE).await;
    let [port] = testkit::ports::reserve();
    let address = format!("127.0.0.1:{port}");
    shop.app.edit("[kafka]", &format!("[metrics]\nlisten = '{address}'\n[kafka]"));
    let shop = shop.opened().await;
    let metric = |name: &str| -> Option<f64> {
        let series = format!("{name}{{messaging_consumer_group_name=\"billing\"}} ");
        get(&address, "/metrics")?.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
    };
    let reaches = async |name: &str, value: f64| {
        eventually(name, async || (metric(name)? == value).then_some(())).await;
    };

    // The second event waits for the only slot, which is no part of its handler's time.
    let _worker = program.start(shop.url(), &[("CONCURRENCY", "1")]);
    shop.append("order", 2, json!({"sleep": 5})).await;
    reaches("countersign_consumer_open_requests", 2.0).await;
    reaches("messaging_process_duration_seconds_count", 2.0).await;
    reaches("countersign_consumer_open_requests", 0.0).await;

    let total = metric("messaging_process_duration_seconds_sum").unwrap();
    assert!((10.0..15.0).contains(&total), "{total}");
}

pub(crate) async fn continues_the_events_trace(program: &Program) {
    for has_sdk in [false, true] {
        let shop = Shop::open(NO_SECOND_CHANCE).await;
        let contracts = shop.contracts();
        let mut settings = vec![("CONTRACTS", contracts.to_str().unwrap())];
        settings.extend(has_sdk.then_some(("OTEL", "1")));
        let worker = program.start(shop.url(), &settings);

        let traceparent = format!("00-{TRACE}-{PRODUCER_SPAN}-01");
        let append = format!(
            r#"SELECT countersign.append('{CONTRACT}', 'order-1', '{{"cause": "invoice-1"}}',
                                         event_id => 'e-1', traceparent => '{traceparent}')"#
        );
        shop.execute(&append).await;
        shop.applies(2).await;
        worker.logged(&format!("event order-1 attempt=1 trace={traceparent}")).await;

        // The caused event's parent is the handler's span, if there is one.
        let mut parent = PRODUCER_SPAN.to_owned();
        if has_sdk {
            let start = format!("span process billing|consumer|{TRACE}|");
            let end = format!("|{PRODUCER_SPAN}|e-1|");
            parent = eventually("the span has ended", async || {
                let log = worker.log();
                let mut spans = log.lines().filter_map(|line| line.strip_prefix(&start));
                spans.find_map(|span| span.strip_suffix(&end)).map(str::to_owned)
            })
            .await;
        }
        worker.logged(&format!("event invoice-1 attempt=1 trace=00-{TRACE}-{parent}-")).await;
    }
}

pub(crate) async fn logs_what_failed(program: &Program) {
    let shop = Shop::open(NO_SECOND_CHANCE).await;
    let contracts = shop.contracts();
    let worker = program.start(shop.url(), &[("CONTRACTS", contracts.to_str().unwrap())]);
    let append = format!(
        r#"SELECT countersign.append('{CONTRACT}', 'order-1', '{{"fail": "ours"}}', event_id => 'e-77')"#
    );
    shop.execute(&append).await;
    worker.logged("no.such.contract").await;

    let log = worker.log();
    let line = log.lines().find(|line| line.contains("e-77")).unwrap().replace(['=', ':'], " ");
    for fact in ["billing", CONTRACT, "attempt 1"] {
        assert!(line.contains(fact), "{fact}: {log}");
    }
}
