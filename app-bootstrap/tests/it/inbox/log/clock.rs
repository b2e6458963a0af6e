//! A subscription or replay that starts at a time skips no event of a log whose clock has stepped.

use super::{app, await_checkpoint};
use crate::app::TestApp;
use crate::inbox::topics::fixture::{await_row_count, query_column, run_audited};
use crate::receiver::{Receiver, append};
use crate::wire::{sql, wait_until_delivered};
use std::time::Duration;

/// Logs ten events at each of these minutes from now. Each group is logged and then redated, while
/// the earlier ones are dated as the clock would see them then.
async fn log_at(app: &TestApp, minutes: &[i32]) {
    let relay = app.serve_fast();
    for minute in minutes {
        let shift = |sign| {
            format!(
                "UPDATE countersign.outbox_log SET logged_at = logged_at {sign} interval '{minute} min'"
            )
        };
        sql(app, &shift('-')).await;
        append(app, "order", 10, 10).await;
        wait_until_delivered(app).await;
        sql(app, &shift('+')).await;
    }
    relay.stop().await;
}

async fn time_at(app: &TestApp, minute: i32) -> String {
    let time = format!("SELECT to_json(now() + interval '{minute} min') #>> '{{}}'");
    query_column(app, &time).await.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_time_skips_nothing_after_a_step_back() {
    let app = app().await;
    // The third and fourth groups are logged while the clock is behind.
    log_at(&app, &[-40, -30, -60, -59, -10]).await;

    // Each start has the number of events that may be at or after it.
    let starts = [(-35, 40), (-20, 30), (-5, 0)];
    let mut receivers = Vec::new();
    for (minute, _) in starts {
        let receiver = Receiver::start(Duration::ZERO);
        let start = format!("start = '{}'", time_at(&app, minute).await);
        receiver.subscribe(&app, &format!("since{minute}"), &start);
        receivers.push(receiver);
    }

    let _serving = app.serve_fast();
    for ((minute, expected), receiver) in starts.into_iter().zip(receivers) {
        await_checkpoint(&app, &format!("since{minute}"), 50).await;
        assert_eq!(receiver.requests().len(), expected, "{minute}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_step_forward_dates_no_later_event_and_hides_none_from_a_replay() {
    let app = app().await;
    log_at(&app, &[-40, 600, -30, -10]).await;
    await_row_count(&app, "outbox_log WHERE logged_at > now()", 10).await;

    Receiver::start(Duration::ZERO).subscribe(&app, "billing", "start = 'latest'");
    let _serving = app.serve_fast();
    await_checkpoint(&app, "billing", 40).await;

    // The second group was logged between the first and the third.
    for (key, flag, minute, expected) in
        [("a", "until", -35, 20), ("b", "until", -20, 30), ("c", "since", -35, 30)]
    {
        let range = format!("--{flag} {}", time_at(&app, minute).await);
        run_audited(
            &app,
            &format!("replay count billing --topic @shop-events {range} --key {key}"),
        );
        let counted = format!("inbox_replay WHERE replay_id = '{key}' AND matched IS NOT NULL");
        await_row_count(&app, &counted, 1).await;
        let matched = format!("SELECT matched::text FROM countersign.{counted}");
        assert_eq!(query_column(&app, &matched).await, [expected.to_string()], "{range}");
    }
}
