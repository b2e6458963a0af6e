//! Payloads that are expensive to validate do not stop the relay.
//!
//! An invalid event is *held*: it fails with the state `HOLD`. A relay sends events under a lease,
//! and must still make progress if validating them takes longer than that lease.

use crate::app::TestApp;
use serde_json::{Value, json};

/// A filter expression: a recursive union whose branches differ only in `op`.
fn schema() -> Value {
    let node = json!({"$ref": "#/$defs/node"});
    let branch = |op| {
        json!({"type": "object", "additionalProperties": false, "required": ["op", "args"],
            "properties": {"op": {"const": op}, "args": {"type": "array", "items": node}}})
    };
    json!({"type": "object", "additionalProperties": false, "required": ["filter"], "properties": {"filter": node},
        "$defs": {"node": {"anyOf": [branch("and"), branch("or"), branch("not"), {"type": "string"}]}}})
}

/// Appends a filter of 30 nested `not`s around `leaf`, which is valid only if it is a string.
/// Trying every branch at every level would take exponential time.
async fn append(app: &TestApp, aggregate: &str, leaf: Value) -> String {
    let filter = (0..30).fold(leaf, |inner, _| json!({"op": "not", "args": [inner]}));
    sqlx::query_scalar("SELECT countersign.append('shop.search.saved', $1, $2)")
        .bind(aggregate)
        .bind(json!({"filter": filter}).to_string())
        .fetch_one(&mut app.connect().await)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_recursive_union_is_held_and_other_aggregates_are_delivered() {
    let app = TestApp::migrated().await;
    std::fs::write(app.path().join("search.json"), schema().to_string()).unwrap();
    let add = "contracts add --name shop.search.saved --to shop-events --aggregate search --schema search.json";
    app.run(&add.split(' ').collect::<Vec<_>>());
    app.prepare();
    let invalid = append(&app, "invalid", json!(1)).await;
    append(&app, "valid", json!("in-stock")).await;
    app.append(0..20).await;

    let relay = app.serve();
    let records = app.records(21).await;
    let delivered = |id: &str| records.iter().any(|record| record["aggregate"]["id"] == id);
    assert!(delivered("valid") && !delivered("invalid"));
    assert!((0..20).all(|number| delivered(&format!("order-{number}"))));

    relay.logged(&format!("event {invalid} failed (HOLD)")).await;
    let event = app.run(&["events", "show", &invalid]);
    for expected in ["INVALID_PAYLOAD", "/filter: value is not valid under any of the schemas"] {
        assert!(event.contains(expected), "{event}");
    }
    assert_eq!(relay.stop().await, Some(0));
}

/// Delivers events that each take long to validate, under the shortest lease.
async fn deliver_slow_events(events: usize) {
    let app = TestApp::migrated().await;
    let codes: Vec<_> = (0..900).map(|code| json!({"const": format!("c{code}")})).collect();
    let schema = json!({"type": "object", "additionalProperties": false,
        "properties": {"codes": {"type": "array", "items": {"oneOf": codes}}}});
    std::fs::write(app.path().join("codes.json"), schema.to_string()).unwrap();

    let add = "contracts add --name shop.item.coded --to shop-events --aggregate item --schema codes.json";
    app.run(&add.split(' ').collect::<Vec<_>>());
    app.edit("[kafka]", "[relay]\nlease = \"1s\"\n\n[kafka]");
    app.prepare();

    // Each of the 250 items is compared with all 900 alternatives.
    let payload = json!({"codes": vec!["c899"; 250]});
    let append = format!(
        "SELECT countersign.append('shop.item.coded', 'item-' || n % 9, '{payload}', sequence => n) FROM generate_series(1, {events}) AS n"
    );
    crate::wire::sql(&app, &append).await;

    let _relay = app.serve();
    // The total time depends on the machine's speed, so the deadline applies to each step.
    for left in (0..events).step_by(50).rev() {
        let progress = format!("(SELECT count(*) FROM countersign.outbox_waiting) <= {left}");
        crate::wire::wait_for(&app, &progress).await;
    }

    let mut latest = std::collections::BTreeMap::new();
    for record in app.records(events).await {
        let sequence = record["aggregate"]["sequence"].as_u64().unwrap();
        // There are nine aggregates, so each one's sequences are nine apart.
        let latest = latest.entry(sequence % 9).or_insert(0);
        assert!(sequence <= *latest + 9, "{sequence} overtook an event");
        *latest = sequence.max(*latest);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_a_fetch_whose_validation_outlasts_the_lease() {
    deliver_slow_events(100).await;
}

mod release_tier {
    #[tokio::test(flavor = "multi_thread")]
    async fn delivers_900_events_that_are_slow_to_validate() {
        super::deliver_slow_events(900).await;
    }
}
