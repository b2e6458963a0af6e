//! Reports a background job, or a lane with pending events, as stalled when it has not succeeded
//! recently. A finding is a condition that is reported to operators.
//!
//! Invariant: these findings never affect readiness.
//! Time during an outage that is already reported does not count.

use super::{About, Finding, Level, LogEntry, Role};
use domain_core::failure::FailureClass;
use domain_core::identity::LogicalDestinationId;
use domain_core::instant::MonotonicInstant;
use domain_core::lane::Lane;
use domain_core::severity::Severity;
use domain_core::severity::code;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a lane or a subscription with work may go without a success.
pub const DELIVERY_LIMIT: Duration = Duration::from_mins(2);
/// How long a background job may go without a success.
pub(crate) const JOB_LIMIT: Duration = Duration::from_mins(10);
/// The relay notices an outage within this time of a job's failure.
const OUTAGE_DELAY: Duration = Duration::from_secs(2);

/// The first pending event of a lane that may send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneHead {
    /// The lane.
    pub lane: Lane,
    /// The event's position.
    pub position: i64,
}

/// The last successes of a process's jobs, and of the lanes of its destinations.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Replaces both limits in tests.
    pub(super) limit: Option<Duration>,
    jobs: BTreeMap<u64, JobProgress>,
    started_jobs: u64,
    /// The lanes that have pending events, by number.
    lanes: BTreeMap<i32, (LaneHead, Attempts)>,
    /// When the lanes were last read. They are judged as of that time.
    sampled: Option<MonotonicInstant>,
}

/// The attempts since the last success.
#[derive(Debug)]
struct Attempts {
    since: MonotonicInstant,
    error: Option<String>,
}

#[derive(Debug)]
struct JobProgress {
    name: &'static str,
    attempts: Attempts,
    /// Whether a failure since the last success has been logged.
    logged: bool,
    /// The time of the first failure since the last success or outage. It is logged unless it turns
    /// out to be part of an outage.
    first_failed_at: Option<MonotonicInstant>,
    /// Whether an outage has ended since its last result. Its next failure may then be that of a
    /// request from the time of the outage.
    spans_outage: bool,
}

impl Attempts {
    fn since(since: MonotonicInstant) -> Self {
        Self { since, error: None }
    }

    /// Keeps the time from `start` until `now` from counting towards a stall.
    fn discount(&mut self, start: MonotonicInstant, now: MonotonicInstant) {
        self.since = self.since.plus(start.until(now)).min(now);
    }

    fn finding(&self, code: &'static str, about: About, fact: &str) -> (MonotonicInstant, Finding) {
        let text = match &self.error {
            Some(error) => format!("{fact}. Last error: {error}"),
            None => format!("{fact}. No error was reported, so a request may be hanging"),
        };
        let stops = &[];
        (self.since, Finding { code, about, stops, text })
    }
}

impl Progress {
    pub(super) fn delivery_limit(&self) -> Duration {
        self.limit.unwrap_or(DELIVERY_LIMIT)
    }

    /// Returns the job's id.
    pub(super) fn start_job(&mut self, name: &'static str, now: MonotonicInstant) -> u64 {
        self.started_jobs += 1;
        let job = JobProgress {
            name,
            attempts: Attempts::since(now),
            logged: false,
            first_failed_at: None,
            spans_outage: false,
        };
        self.jobs.insert(self.started_jobs, job);
        self.started_jobs
    }

    pub(super) fn end_job(&mut self, id: u64) {
        self.jobs.remove(&id);
    }

    pub(super) fn job_succeeded(&mut self, id: u64, now: MonotonicInstant) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.attempts = Attempts::since(now);
            job.logged = false;
            job.first_failed_at = None;
            job.spans_outage = false;
        }
    }

    pub(super) fn job_failed(&mut self, id: u64, error: String, now: MonotonicInstant) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.attempts.error = Some(error);
            if !std::mem::take(&mut job.spans_outage) {
                job.first_failed_at.get_or_insert(now);
            }
        }
    }

    /// Marks a job's current failures as logged. Returns whether the caller must log them, which is
    /// false if they were logged already.
    pub(super) fn claim_log_line(&mut self, id: u64) -> bool {
        let job = self.jobs.get_mut(&id);
        job.is_some_and(|job| !std::mem::replace(&mut job.logged, true))
    }

    /// Records that the database was unavailable from `start` until `now`.
    pub(super) fn outage_ended(&mut self, start: MonotonicInstant, now: MonotonicInstant) {
        for job in self.jobs.values_mut() {
            job.attempts.discount(start, now);
            job.first_failed_at = None;
            job.spans_outage = true;
        }
        for (_, attempts) in self.lanes.values_mut() {
            attempts.discount(start, now);
        }
    }

    /// One line for each job that has begun to fail although another has succeeded since.
    /// Not for use during an outage.
    pub(super) fn take_log_entries(&mut self) -> Vec<LogEntry> {
        // A success well after a failure shows that the failure was not the start of an outage.
        let latest_success = self.jobs.values().map(|job| job.attempts.since).max();
        let is_own_failure = |at: MonotonicInstant| Some(at.plus(OUTAGE_DELAY)) <= latest_success;
        let jobs = self.jobs.values_mut();

        jobs.filter(|job| !job.logged && job.first_failed_at.is_some_and(is_own_failure))
            .map(|job| {
                job.logged = true;
                let name = job.name;
                let error = job.attempts.error.as_deref().unwrap_or_default();
                LogEntry {
                    about: None,
                    event_id: None,
                    level: Level::Warn,
                    code: code::STORE_REFUSED,
                    text: format!("{name}: a background job failed and will be retried: {error}"),
                }
            })
            .collect()
    }

    /// Samples each lane's first pending event.
    /// An unchanged one means no progress, whichever process owns the lane.
    pub(super) fn set_lanes(
        &mut self,
        heads: Vec<LaneHead>,
        other_findings: &[&Finding],
        now: MonotonicInstant,
    ) {
        let mut before = std::mem::take(&mut self.lanes);
        let sampled = self.sampled.replace(now).unwrap_or(now);
        for head in heads {
            let known = before.remove(&head.lane.number).filter(|(known, _)| *known == head);
            let mut attempts = known.map_or(Attempts::since(now), |(_, attempts)| attempts);
            if is_explained(&head.lane.destination, other_findings) {
                attempts.discount(sampled, now);
            }
            self.lanes.insert(head.lane.number, (head, attempts));
        }
    }

    pub(super) fn lane_succeeded(&mut self, lane: i32) {
        self.lanes.remove(&lane);
    }

    pub(super) fn lane_failed(&mut self, lane: i32, error: String) {
        if let Some((_, attempts)) = self.lanes.get_mut(&lane) {
            attempts.error = Some(error);
        }
    }

    /// The stalls that the other findings do not explain, each with the time of its last success.
    pub(super) fn findings(
        &self,
        other_findings: &[&Finding],
        now: MonotonicInstant,
    ) -> Vec<(MonotonicInstant, Finding)> {
        // A database outage explains every stall.
        if other_findings.iter().any(|other| other.code == code::STORE_AWAY) {
            return Vec::new();
        }

        let mut found = BTreeMap::new();
        let limit = self.limit.unwrap_or(JOB_LIMIT);
        for job in self.jobs.values().filter(|job| job.attempts.since.until(now) > limit) {
            let fact = format!("this background job has not succeeded for over {limit:?}");
            let about = About::Whole(job.name);
            found.insert(about.clone(), job.attempts.finding(code::JOB_STALLED, about, &fact));
        }

        let limit = self.delivery_limit();
        let sampled = self.sampled.unwrap_or(now);
        let mut stalled: Vec<_> = self.lanes.values().collect();
        stalled.retain(|(head, attempts)| {
            attempts.since.until(sampled) > limit
                && !is_explained(&head.lane.destination, other_findings)
        });

        // Each destination is reported once, by the lane that has been stalled longest.
        stalled.sort_by_key(|(_, attempts)| attempts.since);
        for (LaneHead { lane, .. }, attempts) in stalled {
            let about = About::Destination(lane.destination.clone());
            found.entry(about.clone()).or_insert_with(|| {
                let fact = format!(
                    "partition {} has pending events, and has delivered none for over {limit:?}",
                    lane.partition
                );
                attempts.finding(code::DELIVERY_STALLED, about, &fact)
            });
        }
        found.into_values().collect()
    }
}

/// Whether a finding with this code, about a destination, gives a reason why its lanes do not send.
pub(crate) fn explains_stall(code: &str) -> bool {
    FailureClass::from_name(code).is_some()
}

/// Whether another finding already says why a destination's lanes do not send. A finding's `stops`
/// lists the roles that it makes unready, and `About::Whole` is a component that all lanes share.
fn is_explained(destination: &LogicalDestinationId, findings: &[&Finding]) -> bool {
    findings.iter().any(|finding| {
        // A notice fires no alert, so it cannot stand in for a stall.
        let stops_relay =
            finding.stops.contains(&Role::Relay) && Severity::of(finding.code) != Severity::Notice;
        match &finding.about {
            About::Whole(_) => stops_relay,
            About::Destination(other) => {
                other == destination && (stops_relay || explains_stall(finding.code))
            }
            About::Subscription(_) => false,
        }
    })
}
