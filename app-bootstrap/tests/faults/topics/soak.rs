//! Adds partitions, recreates the topic and kills `serve` in a seeded order, while writers append
//! and the receiver fails at intervals.
//!
//! Invariant checked: every committed event reaches the webhook receiver in its aggregate's order,
//! or was deleted with its topic. `reconciliation repair` then resends the deleted ones.

use crate::app::{TestApp, within};
use crate::writers::{Writers, prepare};
use crate::{Random, RunSettings};
use fixture::{
    Billing, REASON, await_row_count, await_subscription, grow, missed_events, query_column,
    recreate, resend_missed,
};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use testkit::service::billing as fixture;

const DEADLINE: Duration = Duration::from_mins(4);
/// More than this many events must reach the receiver between two faults.
const DELIVERIES_BETWEEN_FAULTS: usize = 20;
const MAX_DELAY_BEFORE_FAULT_MS: usize = 3_000;

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_every_event_at_a_flapping_receiver_while_the_topic_changes() {
    let run_settings = RunSettings::from_environment();
    let mut random = Random(run_settings.seed);
    let app = TestApp::ready().await;
    prepare(&app).await;

    // Fifteen retries, a second apart, outlast the receiver's failures.
    let billing = Billing::subscribe(&app, &format!("retry-schedule = {:?}", ["1s"; 15])).await;
    let start = Instant::now();
    let rejected = Arc::new(AtomicU32::new(0));
    let mut coin = random.branch();
    let counter = Arc::clone(&rejected);

    // In every 6 seconds the receiver is down for one and fails half of its requests for another.
    billing.respond(move |_| {
        let phase = start.elapsed().as_secs() % 6;
        let fails = phase == 0 || (phase == 3 && coin.one_in(2));
        if fails {
            counter.fetch_add(1, Ordering::Relaxed);
            503
        } else {
            200
        }
    });

    let mut processes = [app.serve(), app.serve()];
    let writers = Writers::start(&app, &mut random, Duration::from_secs(1));
    let await_more_deliveries = async || {
        let before = billing.ids().len();
        within(DEADLINE, "more deliveries", async || {
            (billing.ids().len() > before + DELIVERIES_BETWEEN_FAULTS).then_some(())
        })
        .await;
    };

    // `TestApp` creates its topic with six partitions.
    let mut partitions = 6_u16;
    let mut recreations = 0;

    // Waits until the relay has stored the topic's id, by which it recognizes a recreation.
    await_row_count(&app, "outbox_topic", 1).await;

    // Run for the configured time, and at least until one recreation and one rejection.
    while recreations == 0
        || rejected.load(Ordering::Relaxed) == 0
        || start.elapsed() < run_settings.faults
    {
        for fault in random.shuffled([Fault::Grow, Fault::Recreate, Fault::Kill]) {
            await_more_deliveries().await;
            random.pause(0, MAX_DELAY_BEFORE_FAULT_MS).await;

            match fault {
                Fault::Grow => {
                    partitions += 1;
                    grow(&app, partitions.into()).await;
                }
                Fault::Recreate => {
                    recreate(&app, partitions.into()).await;
                    recreations += 1;

                    // Wait until the relay has audited the recreation and stored the new topic.
                    await_row_count(
                        &app,
                        "outbox_audit WHERE act = 'topic_recreated'",
                        recreations,
                    )
                    .await;
                    await_row_count(&app, "outbox_topic", recreations + 1).await;
                    // It is rejected unless the subscription was lagging.
                    app.output(
                        &[&["outbox", "unpause", "--destination", "shop-events"][..], &REASON]
                            .concat(),
                    );
                }
                Fault::Kill => {
                    let process = &mut processes[random.below(2)];
                    process.kill();
                    *process = app.serve();
                }
            }
        }
    }

    writers.stop().await;
    billing.respond(|_| 200);

    // The writers list each committed event in the table `written`.
    let written = BTreeSet::from_iter(query_column(&app, "SELECT event_id FROM written").await);
    let missed = within(DEADLINE, "every event is received or was lost with a topic", async || {
        let missed = missed_events(&app).await;
        let accounted_for = &missed | &billing.ids();
        (accounted_for == written).then_some(missed.len())
    })
    .await;

    billing.assert_order();
    await_row_count(&app, "outbox_waiting", 0).await;
    resend_missed(&app).await;
    within(DEADLINE, "every event is received", async || (billing.ids() == written).then_some(()))
        .await;
    await_subscription(&app, json!({"state": "ACTIVE", "lag": 0})).await;
    println!(
        "seed {}: {} events, {missed} resent, {rejected:?} rejections, {recreations} recreations",
        run_settings.seed,
        written.len()
    );
}

#[derive(Clone, Copy)]
enum Fault {
    Grow,
    Recreate,
    Kill,
}
