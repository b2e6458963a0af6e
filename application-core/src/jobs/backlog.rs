//! Measures the backlog, and reports exceeded limits, pauses, freezes and unverified events.

use super::{BackgroundJobs, Observation};
use crate::health::{About, Finding, Job, Role};
use crate::jobs::ports::Depth;
use crate::operator::ports::PauseTarget;
use domain_core::capacity::{BacklogQuota, BacklogSample, CapacityBreach, breaches};
use domain_core::delivery::State;
use domain_core::severity::code;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(15);

impl BackgroundJobs {
    pub(super) async fn monitor_backlog(&self, job: Job<'_>) {
        let limits = &self.settings.backlog;
        let mut previous = None;
        loop {
            // Counting one event past the limit shows whether it is exceeded.
            let outbox = job.call(self.view.outbox(limits.unresolved.saturating_add(1))).await;
            let mut round = Ok(());
            let outbox = outbox.map_err(|error| round = Err(error)).ok();
            let cutover = job.call(self.view.cutover()).await;
            let mut by_cutover = false;
            if let Ok(cutover) = &cutover {
                by_cutover = cutover.as_ref().is_some_and(|cutover| cutover.frozen);
                let stalled = cutover.iter().filter_map(Finding::cutover_stalled);
                self.health.set_findings("cutover", stalled.collect());
            }

            if let Some(outbox) = &outbox {
                let failed = usize::try_from(outbox.failed_events()).unwrap_or(usize::MAX);
                self.health.set_failed_events(failed);
                let findings = breaches(limits, &outbox.backlog, previous.as_ref())
                    .into_iter()
                    .map(|breach| limit_exceeded(breach, limits, &outbox.backlog))
                    .chain(outbox.epoch.frozen.then(|| appends_frozen(by_cutover)))
                    .chain(outbox.pauses.iter().filter_map(paused));
                self.health.set_findings("backlog", findings.collect());
                previous = Some(outbox.backlog);
            }

            let contracts = super::failing_contracts::findings(&*self.view, &job).await;
            let contracts = contracts.map(|found| self.health.set_findings("contracts", found));
            let depth = match &self.queue {
                Some(queue) => queue.depth().await.map_err(|error| round = Err(error)).ok(),
                None => None,
            };
            if let Some(depth) = &depth {
                self.health.set_findings("unverified", unverified(depth).into_iter().collect());
            }

            self.observer.observe(Observation::Backlog {
                depth: depth.as_ref(),
                blocked_aggregates: outbox.map(|outbox| outbox.aggregates),
            });
            job.check(round.and(cutover).and(contracts));
            self.timer.sleep(INTERVAL).await;
        }
    }
}

/// Appends still succeed beyond a limit.
/// The size limits make the append role unready, so that callers can shed load.
fn limit_exceeded(breach: CapacityBreach, limits: &BacklogQuota, now: &BacklogSample) -> Finding {
    let (code, stops, text): (_, &[Role], _) = match breach {
        CapacityBreach::Unresolved => (
            code::BACKLOG_EVENTS,
            &[Role::Append],
            format!(
                "more than {} events are unresolved (backlog.maximum-events)",
                limits.unresolved
            ),
        ),
        CapacityBreach::OldestAge => (
            code::BACKLOG_AGE,
            &[],
            format!(
                "the oldest unresolved event is older than {:?} (backlog.maximum-age)",
                limits.oldest_age
            ),
        ),
        CapacityBreach::Growth => (
            code::BACKLOG_GROWTH,
            &[],
            format!(
                "the backlog grows by more than {} events per second (backlog.maximum-growth)",
                limits.growth_per_second
            ),
        ),
        CapacityBreach::StoreBytes => (
            code::BACKLOG_BYTES,
            &[Role::Append],
            format!(
                "the outbox tables use {} bytes, above the limit of {} (backlog.maximum-bytes)",
                now.store_bytes, limits.store_bytes
            ),
        ),
    };

    Finding {
        code,
        about: About::Whole("backlog"),
        stops,
        text: format!(
            "{text}. Appends are still accepted; run `countersign outbox status` to find the cause"
        ),
    }
}

pub(crate) fn unverified(depth: &Depth) -> Option<Finding> {
    let state = State::LegacyRecordedUnverified.as_str();
    let groups = depth.failures.iter().filter(|count| count.state == state);
    let events: u64 = groups.map(|count| count.events).sum();

    (events > 0).then(|| Finding {
        code: code::UNVERIFIED_EVENTS,
        about: About::Whole("outbox"),
        stops: &[],
        text: format!(
            "{events} or more events were appended under another publication authority and have \
             no proof of publication; list them with `countersign events list --state {state}`, \
             then requeue or accept them"
        ),
    })
}

pub(crate) fn appends_frozen(by_cutover: bool) -> Finding {
    let text = if by_cutover {
        "a cutover has frozen appends, so they fail; see `countersign cutover status`"
    } else {
        "an operator has frozen appends, so they fail; committed events are still delivered. To allow appends, run \
         `countersign outbox unfreeze`"
    };

    Finding {
        code: code::FROZEN,
        about: About::Whole("outbox"),
        stops: &[Role::Append],
        text: text.to_owned(),
    }
}

pub(crate) fn paused(pause: &PauseTarget) -> Option<Finding> {
    let (about, flag) = match pause {
        PauseTarget::Everything => (About::Whole("outbox"), "--all".to_owned()),
        PauseTarget::Destination(destination) => {
            (About::Destination(destination.clone()), format!("--destination {destination}"))
        }
        // A paused aggregate affects no other.
        PauseTarget::Aggregate(_) => return None,
    };

    Some(Finding {
        code: code::FENCED,
        about,
        stops: &[],
        text: format!(
            "an operator has paused delivery; to end the pause, run `countersign outbox unpause {flag}`"
        ),
    })
}
