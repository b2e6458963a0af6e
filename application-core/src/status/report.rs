//! Saves this process's health findings in the store, so that `countersign status` can show them
//! from any host.

use crate::clock::Timer;
use crate::health::jobs::JobObserver;
use crate::health::{HealthMonitor, Reason, Role};
use crate::status::ports::{Process, ReportedFinding, StatusStore};
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// Ticks between two reports with the same codes.
/// They update the texts, and replace a report that a failover lost.
const REFRESH_TICKS: u32 = 5;
/// The longest text that is stored, in characters.
const MAX_TEXT: usize = 4_000;

/// Runs until the future is dropped. A finding that starts or clears is reported within a second.
pub async fn report_findings(
    store: &dyn StatusStore,
    process: &Process,
    health: &HealthMonitor,
    timer: &dyn Timer,
    observer: &dyn JobObserver,
) {
    let job = health.job("status report", Some(observer));
    let mut saved = None;
    let mut ticks_left = 0;
    loop {
        let reasons = health.report().reasons;
        let key =
            |Reason { finding, .. }: &Reason| (finding.code, finding.about.clone(), finding.stops);
        let current = Some(reasons.iter().map(key).collect::<Vec<_>>());
        if ticks_left == 0 || current != saved {
            let findings: Vec<_> = reasons.iter().map(storable).collect();
            let result = store.report(process, &findings).await;
            // After a failure nothing counts as saved, so the next tick tries again.
            saved = job.check(result).and(current);
            ticks_left = REFRESH_TICKS;
        }

        ticks_left -= 1;
        timer.sleep(TICK).await;
    }
}

/// Truncates the text and replaces NUL, which a quoted broker or handler error may contain and
/// PostgreSQL rejects.
fn storable(Reason { finding, seconds, .. }: &Reason) -> ReportedFinding {
    let text = finding.text.replace('\0', "\u{fffd}");
    let text = text.chars().take(MAX_TEXT).collect();
    ReportedFinding {
        stops_relay: finding.stops.contains(&Role::Relay),
        ..ReportedFinding::new(finding.code, &finding.about, text, *seconds)
    }
}
