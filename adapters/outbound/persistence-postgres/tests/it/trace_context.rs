//! `countersign.append` normalizes W3C trace context, and never rejects it. In each golden case,
//! `given` and `stored` are pairs of a `traceparent` and a `tracestate`.

use crate::test_db::{Login, run};
use domain_core::trace::normalize;
use serde_json::{Value, json};
use sqlx::Connection as _;

#[test]
fn stores_the_golden_trace_context() {
    let golden = include_str!("../../../../../shared-contract/golden/trace-context.json");
    let mut cases: Vec<Value> = serde_json::from_str(golden).expect("vectors");
    // PostgreSQL's text cannot hold a NUL character.
    cases.retain(|case| !case["given"].to_string().contains("\\u0000"));

    // Add headers of the maximum length and of one byte more, on which SQL must agree with Rust.
    let parent = cases[0]["given"][0].as_str().expect("a header").to_owned();
    for length in [32_768, 32_769] {
        let padded = |text: &str| text.to_owned() + &" ".repeat(length - text.len());
        for (parent, state) in [(padded(&parent), padded("a=1")), (parent.clone(), padded("a=1"))] {
            let stored = normalize(Some(&parent), Some(&state));
            cases.push(json!({ "name": length, "given": [parent, state], "stored": stored }));
        }
    }

    run(async |test_db| {
        let mut session = test_db.session(Login::Owner).await;
        for case in &cases {
            let mut tx = session.begin().await.expect("begun");
            let append = "SELECT countersign.append('shop.order.placed', 'a', '{}', traceparent => $1, tracestate => $2)";
            let append =
                sqlx::query(append).bind(case["given"][0].as_str()).bind(case["given"][1].as_str());
            append.execute(&mut *tx).await.expect("appended");
            let stored = "SELECT traceparent, tracestate FROM countersign.outbox_event";
            let stored = sqlx::query_as::<_, (Option<String>, Option<String>)>(stored);
            let stored = stored.fetch_one(&mut *tx).await.expect("stored");
            assert_eq!(json!(stored), case["stored"], "{}", case["name"]);
        }
    });
}
