//! How late scheduled events reach a consumer, and how a burst of them delays ordinary events.
//!
//! An event's id is `KIND-DUE-NUMBER`, with the time in Unix milliseconds.
//! The database must run on this machine's clock.

use crate::latency::watch;
use crate::report::Report;
use crate::setup::{BenchOutbox, PAYLOAD, bootstrap, pause, settle, terminate};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The events that are appended directly, while the scheduled ones become due.
const ORDINARY_EVENTS: usize = 1_000;

pub(crate) async fn measure(report: &mut Report) {
    // The first event is due after `lead_ms`, which leaves time to schedule them all. The others
    // follow `gap_ms` apart.
    for (name, events, lead_ms, gap_ms) in
        [("steady", 3_000, 5_000, 10), ("burst", 100_000, 40_000, 0)]
    {
        let bench = BenchOutbox::create().await;
        let mut relay = bench.command(&["serve"]).spawn().expect("a relay");
        let (origin, start_ms) = (Instant::now(), now_ms());
        let first_due_ms = start_ms + lead_ms;
        bench.database.run(format!(
            "SELECT count(countersign.schedule(to_timestamp(due / 1000.0), 'bench.order.placed', 'order-' || n, '{PAYLOAD}', \
                                               event_id => concat('scheduled-', due, '-', n))) \
               FROM generate_series(1, {events}) AS n, CAST({first_due_ms} + n * {gap_ms} AS bigint) AS due")).await;

        settle();
        let (topic, ends) = (bench.topic.name.clone(), bench.topic.ends());
        let consumer = tokio::task::spawn_blocking(move || {
            watch(&bootstrap(), &topic, &ends, events + ORDINARY_EVENTS)
        });

        let mut writer = bench.database.connect().await;
        pause(Duration::from_millis(
            first_due_ms.checked_sub(now_ms()).expect("scheduling ends before the due time"),
        ))
        .await;

        for number in 0..ORDINARY_EVENTS {
            let append = sqlx::query(
                "SELECT countersign.append('bench.order.placed', $1, $2, event_id => $1)",
            );
            let append = append.bind(format!("ordinary-{}-{number}", now_ms())).bind(PAYLOAD);
            append.execute(&mut writer).await.expect("appended");
            pause(Duration::from_millis(29)).await;
        }

        let arrivals = consumer.await.expect("every record");
        for kind in ["scheduled", "ordinary"] {
            let lateness = |(id, at): &(String, Instant)| {
                let due: u64 = id.strip_prefix(kind)?.split('-').nth(1)?.parse().ok()?;
                Some((*at - origin).as_secs_f64() * 1_000.0 - (due - start_ms) as f64)
            };

            let mut late: Vec<_> = arrivals.iter().filter_map(lateness).collect();
            late.sort_by(f64::total_cmp);
            for percent in [0, 50, 99, 100] {
                report.value(
                    &format!("{name}_{kind}_p{percent}"),
                    late[(late.len() - 1) * percent / 100],
                    "ms",
                );
            }
        }

        terminate(&mut relay);
        bench.remove().await;
    }
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as u64
}
