//! How late scheduled events reach a consumer, and how a burst of them delays ordinary events.
//!
//! A *scheduled* event enters the outbox at its due time, and an *ordinary* one is due when it is
//! appended. An event's id is `KIND-DUE-NUMBER`, with the due time in Unix milliseconds.
//! The database must run on this machine's clock.

use crate::latency::watch;
use crate::report::Report;
use crate::setup::{BenchOutbox, PAYLOAD, bootstrap, pause, settle, terminate};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The events that are appended directly, while the scheduled ones become due.
const ORDINARY_EVENTS: usize = 1_000;

/// The time between two ordinary events.
const ORDINARY_GAP: Duration = Duration::from_millis(29);

/// The scheduled events of one run.
struct Case {
    name: &'static str,
    events: usize,
    /// The time until the first is due, which must suffice to schedule them all.
    lead_ms: u64,
    /// The time between two due times.
    gap_ms: u64,
}

const CASES: [Case; 2] = [
    Case { name: "steady", events: 3_000, lead_ms: 5_000, gap_ms: 10 },
    Case { name: "burst", events: 100_000, lead_ms: 40_000, gap_ms: 0 },
];

pub(crate) async fn measure(report: &mut Report) {
    for Case { name, events, lead_ms, gap_ms } in CASES {
        // Schedule all events while the relay runs.
        let bench = BenchOutbox::create().await;
        let mut relay = bench.command(&["serve"]).spawn().expect("a relay");
        let (origin, start_ms) = (Instant::now(), now_ms());
        let first_due_ms = start_ms + lead_ms;
        bench.database.run(format!(
            "SELECT count(countersign.schedule(to_timestamp(due / 1000.0), 'bench.order.placed', 'order-' || n, '{PAYLOAD}', \
                                               event_id => concat('scheduled-', due, '-', n))) \
               FROM generate_series(1, {events}) AS n, CAST({first_due_ms} + n * {gap_ms} AS bigint) AS due")).await;

        // Flush those writes to disk, and start a consumer that notes each event's id and arrival.
        settle();
        let (topic, ends) = (bench.topic.name.clone(), bench.topic.ends());
        let consumer = tokio::task::spawn_blocking(move || {
            watch(&bootstrap(), &topic, &ends, events + ORDINARY_EVENTS)
        });

        // From the first due time on, append the ordinary events.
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
            pause(ORDINARY_GAP).await;
        }

        // Report the lateness of each kind. `origin` and `start_ms` are the same moment, on the
        // clock of the arrivals and on that of the due times.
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
