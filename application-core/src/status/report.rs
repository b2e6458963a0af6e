//! Saves this process's health findings in the store, so that `countersign status` can show them
//! from any host. A *finding* is a health problem with a stable code.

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
    // `job.check` reports a failure of this job itself, and returns `None` for it.
    let job = health.job("status report", Some(observer));
    let mut saved_keys = None;
    let mut ticks_until_refresh = 0;
    loop {
        let reasons = health.report().reasons;
        // A change of text or age alone waits for the next refresh.
        let key =
            |Reason { finding, .. }: &Reason| (finding.code, finding.about.clone(), finding.stops);
        let current_keys = Some(reasons.iter().map(key).collect::<Vec<_>>());
        if ticks_until_refresh == 0 || current_keys != saved_keys {
            let findings: Vec<_> = reasons.iter().map(storable).collect();
            let result = store.report(process, &findings).await;
            // After a failure nothing counts as saved, so the next tick tries again.
            saved_keys = job.check(result).and(current_keys);
            ticks_until_refresh = REFRESH_TICKS;
        }

        ticks_until_refresh -= 1;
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
