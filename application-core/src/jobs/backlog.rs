//! Measures the outbox's backlog, and reports its problems as health *findings*: exceeded limits,
//! pauses (which stop delivery), freezes (which make appends fail) and unverified events.
//!
//! A *cutover* moves publication between the relay and another system, such as Debezium. An event
//! is *unverified* if it was appended while that system published, with no proof that it was sent.

use super::{BackgroundJobs, Observation};
use crate::health::{About, Finding, Job, Role};
use crate::jobs::ports::Depth;
use crate::operator::ports::PauseTarget;
use crate::store::StoreError;
use domain_core::capacity::{BacklogQuota, BacklogSample, CapacityBreach, breaches};
use domain_core::delivery::State;
use domain_core::severity::code;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(15);

impl BackgroundJobs {
    /// A failed query leaves its findings as they are, and does not keep the others from running.
    /// `job.call` shows the watchdog that the job is not hung, and `set_findings` replaces the
    /// findings of the named source.
    pub(super) async fn monitor_backlog(&self, job: Job<'_>) {
        let limits = &self.settings.backlog;
        // The growth limit compares two consecutive samples.
        let mut previous_sample = None;
        loop {
            // Counting one event past the limit shows whether it is exceeded.
            let outbox = job.call(self.view.outbox(limits.unresolved.saturating_add(1))).await;
            let (outbox, outbox_error) = match outbox {
                Ok(outbox) => (Some(outbox), None),
                Err(error) => (None, Some(error)),
            };
            let cutover_freeze = self.report_cutover(&job).await;
            let frozen_by_cutover = matches!(cutover_freeze, Ok(true));

            if let Some(outbox) = &outbox {
                let failed = usize::try_from(outbox.failed_events()).unwrap_or(usize::MAX);
                self.health.set_failed_events(failed);
                let findings = breaches(limits, &outbox.backlog, previous_sample.as_ref())
                    .into_iter()
                    .map(|breach| limit_exceeded(breach, limits, &outbox.backlog))
                    .chain(outbox.epoch.frozen.then(|| appends_frozen(frozen_by_cutover)))
                    .chain(outbox.pauses.iter().filter_map(paused));
                self.health.set_findings("backlog", findings.collect());
                previous_sample = Some(outbox.backlog);
            }

            // Report the event types of which a large share fails.
            let contracts = super::failing_contracts::findings(&*self.view, &job).await;
            let contracts = contracts.map(|found| self.health.set_findings("contracts", found));
            let (depth, depth_error) = match self.report_unverified_events().await {
                Ok(depth) => (depth, None),
                Err(error) => (None, Some(error)),
            };

            self.observer.observe(Observation::Backlog {
                depth: depth.as_ref(),
                blocked_aggregates: outbox.map(|outbox| outbox.aggregates),
            });

            // The round counts as failed if any of its queries failed.
            let error = depth_error.or(outbox_error).or(cutover_freeze.err()).or(contracts.err());
            job.check(error.map_or(Ok(()), Err));
            self.timer.sleep(INTERVAL).await;
        }
    }

    /// Reports a stalled cutover, and returns whether a cutover has frozen appends.
    async fn report_cutover(&self, job: &Job<'_>) -> Result<bool, StoreError> {
        let cutover = job.call(self.view.cutover()).await?;
        let stalled = cutover.iter().filter_map(Finding::cutover_stalled);
        self.health.set_findings("cutover", stalled.collect());
        Ok(cutover.as_ref().is_some_and(|cutover| cutover.frozen))
    }

    /// Reports unverified events, and returns the event counts; `None` if the store has no queue.
    async fn report_unverified_events(&self) -> Result<Option<Depth>, StoreError> {
        let Some(queue) = &self.queue else {
            return Ok(None);
        };
        let depth = queue.depth().await?;
        self.health.set_findings("unverified", unverified(&depth).into_iter().collect());
        Ok(Some(depth))
    }
}

/// Appends still succeed beyond a limit.
/// The size limits make the append role unready, so that callers can shed load.
fn limit_exceeded(
    breach: CapacityBreach,
    limits: &BacklogQuota,
    sample: &BacklogSample,
) -> Finding {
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
                sample.store_bytes, limits.store_bytes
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

/// The finding for a pause. Its code, `FENCED`, uses an older name for a pause.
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
            "delivery is paused, and the audit log says why; to end the pause, run `countersign outbox unpause {flag}`"
        ),
    })
}
