//! An operator lists, holds and skips stored records, and previews their republish. A stored record
//! is a row of `inbox_hold`: it is held, is in backoff, or waits behind another record of its key.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on. `receiver.answer` chooses each response from the event's
//! aggregate and the number of earlier requests.

use super::pause::assert_rejected;
use crate::app::{TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{
    Billing, audit_details, await_row_count, await_subscription, query_column, run_audited,
};
use crate::operator::actions::operator_api;
use crate::receiver::{Receiver, append};
use crate::relay::scale::http_get;
use crate::wire::{assert_fails, sql};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The records that `inbox list` shows with these flags.
fn list(app: &TestApp, flags: &str) -> Vec<Value> {
    let command = ["--json", "inbox", "list"].into_iter().chain(flags.split_whitespace());
    let printed = app.run(&Vec::from_iter(command));
    printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// An operator holds one record and skips another while their retries are in flight, and the
/// failures of those retries must not undo either action. The seven requests are four failures and
/// one success for each event that was not skipped.
#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn a_hold_and_a_skip_survive_the_failure_of_requests_in_flight() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    use_least_privilege(&app).await;
    receiver.subscribe(&app, "billing", "timeout = '60s'\nretry-schedule = ['10h']");
    receiver.answer(|_, earlier| if earlier < 4 { "500 Broken" } else { "200 OK" });
    append(&app, "order", 4, 2).await;

    let _serving = app.serve();
    await_row_count(&app, "inbox_hold", 4).await;
    let retrying = list(&app, "--retrying");
    let [held, skipped] = [0, 1].map(|index| retrying[index]["record"].as_str().unwrap());
    assert!(app.run(&["inbox", "show", held]).contains("countersign inbox hold"));

    // Retry the first record of both keys, and keep those requests in flight while the operator
    // acts.
    receiver.stalled.send_replace(true);
    run_audited(&app, "subscriptions retry billing");
    eventually("both are in flight", async || (receiver.requests().len() == 4).then_some(())).await;

    run_audited(&app, &format!("inbox hold {held}"));
    assert_rejected(&app, &format!("inbox hold {held}"), "No such record");
    assert_rejected(&app, &format!("inbox skip {skipped}"), "approval");

    run_audited(&app, &format!("inbox skip {skipped} --approval CHG-1"));
    receiver.stalled.send_replace(false);
    receiver.accepts(1).await;
    await_row_count(&app, "inbox_hold WHERE jsonb_array_length(failures) = 2", 1).await;

    // When a circuit breaker opens, it releases held records like this.
    // An operator's hold must survive that.
    sql(&app, "UPDATE countersign.inbox_hold SET trouble = NULL, reason = NULL WHERE trouble = 'HANDLER_FAILED'").await;
    await_subscription(&app, json!({"held": 1, "retrying": 0, "stored": 2})).await;
    assert_eq!(audit_details(&app, "hold_record").await[0]["record"], held);

    let timeline = app.run(&["events", "show", retrying[1]["eventId"].as_str().unwrap()]);
    assert!(timeline.contains("skipped by an operator"), "{timeline}");

    run_audited(&app, &format!("inbox retry {held}"));
    await_row_count(&app, "inbox_hold", 0).await;
    assert_eq!(receiver.requests().len(), 7);

    receiver.assert_each_once_in_order();
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn filters_and_counts_beyond_the_first_thousand() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;

    // Store 1,100 held and 1,100 retrying records for `billing`, and one of each for `shipping`.
    // A held record has a failure class in `trouble`, and a retrying one has `retry_at` instead.
    // They are in partitions 1 and 0 of the topic `t`, and each has its own ordering key (`scope`).
    let store = r#"
        INSERT INTO countersign.inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope, record_value,
                                            envelope_sha256, tenant_scope, contract_id, trouble, reason, retry_at, failures, stored_at)
        SELECT name, 0, 't', held::integer, n, (held::text || n)::bytea, '', sha256(''), 'system', contract, CASE WHEN held THEN class END, 'failed',
               CASE WHEN NOT held THEN now() END, jsonb_build_array(jsonb_build_object('at', now(), 'status', status)), now()
          FROM (VALUES ('billing', 1100, 'shop.order.placed', 'HANDLER_FAILED', 500), ('shipping', 1, 'shop.order.paid', 'UNREADABLE', 429))
               AS given (name, records, contract, class, status), generate_series(1, records) AS n, unnest('{t,f}'::boolean[]) AS held
         ORDER BY name"#;
    sql(&app, store).await;

    // List the held records, and then the retrying ones. Each filter selects `shipping`'s one.
    for (kind, cause) in [("", "UNREADABLE"), ("--retrying", "HTTP_429")] {
        for filter in
            ["--subscription shipping", "--contract shop.order.paid", &format!("--failure {cause}")]
        {
            let found = list(&app, &format!("{kind} {filter}"));
            assert_eq!(found.len(), 1, "{kind} {filter}");
            assert!(found[0]["record"].as_str().unwrap().starts_with("shipping:"));
        }

        let all = list(&app, &format!("{kind} --limit 5000"));
        let distinct = BTreeSet::from_iter(all.iter().map(|one| one["record"].as_str()));
        assert_eq!((all.len(), distinct.len()), (1_101, 1_101));

        let counts = &list(&app, &format!("{kind} --counts"))[0];
        assert_eq!(counts["subscriptions"], json!({"billing": 1_100, "shipping": 1}));
        assert_eq!([&counts["contracts"]["shop.order.paid"], &counts["failures"][cause]], [1, 1]);
    }
    assert_fails(&app, &["inbox", "list", "--failure", "BROKEN"], "must be one of");

    // The console filters too. It names a record as `SUBSCRIPTION:TOPIC:PARTITION:OFFSET`.
    let serving = app.serve();
    let page = http_get(&operator_api(&serving).await, "/console/inbox?subscription=shipping");
    assert!(
        page.contains("shipping:t:0:1")
            && page.contains("shipping:t:1:1")
            && !page.contains("billing:t"),
        "{page}"
    );

    let status = crate::status::status(&app).to_string();
    assert!(status.contains("Held records of subscription shipping"), "{status}");
}

/// `billing` starts after the first four events, and then applies later events of three of their
/// aggregates. A republish would give it those aggregates' older events last, so it must be asked
/// for, and its preview then warns. `complete` has applied everything, and `order-3` has no later
/// event, so neither is an obstacle.
#[tokio::test(flavor = "multi_thread")]
async fn a_republish_is_refused_while_a_subscription_has_only_later_events() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    Receiver::start(Duration::ZERO).subscribe(&app, "complete", "");
    let serving = app.serve();
    append(&app, "order", 4, 4).await;
    await_row_count(&app, "inbox_consumption", 4).await;
    serving.stop().await;
    Billing::subscribe(&app, "start = 'latest'").await;

    let serving = app.serve();
    await_row_count(&app, "inbox_subscription", 2).await;
    append(&app, "order", 3, 3).await;

    // Seven events for `complete`, and three for `billing`.
    await_row_count(&app, "inbox_consumption", 10).await;
    await_row_count(&app, "outbox_waiting", 0).await;

    let republish = "events republish --destination shop-events";
    assert_rejected(&app, &format!("{republish} --no-input"), "billing (aggregates affected: 3)");
    await_row_count(&app, "outbox_bulk", 0).await;

    let preview = run_audited(&app, &format!("{republish} --out-of-order --dry-run"));
    let id = &query_column(&app, "SELECT bulk_id FROM countersign.outbox_bulk").await[0];
    for text in [preview, http_get(&operator_api(&serving).await, &format!("/console/bulk/{id}"))] {
        assert!(
            text.contains("out of order at billing")
                && text.contains("affected: 3")
                && !text.contains("at complete"),
            "{text}"
        );
    }

    let preview = run_audited(&app, "events republish --aggregate order-3 --dry-run");
    assert!(!preview.contains("out of order"), "{preview}");
}
