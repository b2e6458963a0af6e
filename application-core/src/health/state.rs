//! Derives findings and readiness from the relay's observations.
//! Pure: the caller supplies the time.
//!
//! A *finding* is a condition for operators; its `stops` are the roles that it makes unready. Most
//! state is kept with the time at which it began.
//!
//! Invariant: every stall has a finding, which is logged once when it starts and once when it
//! clears. It is also logged when a database outage shows a new cause, or a connection fails at a
//! new step. Only the log has the addresses of failed connections.

use super::progress::{LaneHead, Progress};
use super::readiness::{Debounce, Readiness};
use super::successes::Successes;
use super::{About, Finding, LaneReport, Level, LogEntry, Reason, Report, Role};
use crate::relay::Observation;
use crate::{BrokerKind, DEVELOPMENT_PAYLOAD_ADVICE, advice};
use domain_core::delivery::State;
use domain_core::diagnosis::{Step, without_addresses};
use domain_core::failure::{Failure, FailureClass};
use domain_core::identity::LogicalDestinationId;
use domain_core::instant::MonotonicInstant;
use domain_core::lane::Lane;
use domain_core::severity::code;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Findings that clear sooner than this are not logged.
const LOG_DELAY: Duration = Duration::from_secs(1);
/// A start that takes longer than this is logged as a warning.
const SLOW_START: Duration = Duration::from_secs(30);
/// How long a relay with lanes may go without polling or recording a delivery.
const SILENCE: Duration = Duration::from_secs(10);
/// The key of throttling findings in `external`.
/// While there is one, an inactive relay is not reported as SILENT.
pub(super) const QUOTA: &str = "quota";
/// Up to this many failed events of one kind get a log line each; more share one line.
const LOGGED_SINGLY: usize = 3;
/// The most causes that are logged for one database outage.
const LOGGED_CAUSES: usize = 8;
/// The codes that their sources log, with more detail than the finding has.
const LOGGED_AT_SOURCE: [&str; 5] = [
    code::DEAD_LETTER,
    code::INBOX_KEEPS_ALL,
    code::NO_SOCKET,
    code::SECRETS_REFUSED,
    code::TOKEN_KEYS_AWAY,
];

/// The health of one process.
#[derive(Debug, Default)]
pub struct HealthState {
    started: bool,
    cdc_active: bool,
    lanes: BTreeMap<i32, LaneHealth>,
    /// When the relay last showed activity, such as a poll. `SILENCE` is measured from here.
    active: Option<MonotonicInstant>,
    recorded: u64,
    store_outage: Option<(MonotonicInstant, String)>,
    /// The texts that were logged for the current database outage.
    logged_causes: BTreeSet<String>,
    /// The failed connection steps that were logged for each current finding.
    logged_steps: BTreeSet<((&'static str, About), Step)>,
    broker_outage: Option<(MonotonicInstant, Failure)>,
    /// Findings from outside the relay, by source.
    external: BTreeMap<&'static str, Vec<(MonotonicInstant, Finding)>>,
    /// Failed events that have not been logged yet.
    unlogged: BTreeMap<FailureKind, FailedEvents>,
    /// The store's last count of failed events.
    failed_in_store: usize,
    /// Events that failed here since that count.
    /// It may include them already, if an operator requeued them.
    failed_here: BTreeSet<String>,
    failed_since: Option<MonotonicInstant>,
    /// Findings whose start was logged and whose end was not.
    logged: BTreeMap<(&'static str, About), MonotonicInstant>,
    /// Whether the relay's start was logged at the info level.
    is_start_logged: bool,
    readiness: BTreeMap<Role, Readiness>,
    pub(super) broker: BrokerKind,
    /// Whether published schemas can be edited.
    pub(super) is_development: bool,
    pub(super) debounce: Debounce,
    pub(super) progress: Progress,
    pub(super) successes: Successes,
}

#[derive(Debug, Clone)]
struct LaneHealth {
    lane: Lane,
    recorded: u64,
    /// The failure that the relay reported.
    send_failure: Option<(MonotonicInstant, Failure)>,
    /// The failure that the broker probe reported, which is known even while batches are in flight.
    probe_failure: Option<(MonotonicInstant, Failure)>,
}

#[derive(Debug, Default, Clone)]
struct FailedEvents {
    count: usize,
    /// The ids and reasons of the first events.
    first: Vec<(String, String)>,
}

type FailureKind = (LogicalDestinationId, State, FailureClass);

/// The numbers of a destination's lanes that this process owns.
#[derive(Default, Clone, Copy)]
struct LaneCounts {
    all: usize,
    working: usize,
}

impl LaneHealth {
    fn stall(&self) -> Option<&(MonotonicInstant, Failure)> {
        self.send_failure.as_ref().or(self.probe_failure.as_ref())
    }
}

impl HealthState {
    /// Records an observation of the relay.
    pub fn observe(&mut self, observation: Observation, now: MonotonicInstant) {
        match observation {
            Observation::Lanes(lanes) => {
                let mut before = std::mem::take(&mut self.lanes);
                self.lanes = lanes
                    .into_iter()
                    .map(|lane| {
                        let health = before.remove(&lane.number);
                        let new = |lane| LaneHealth {
                            lane,
                            recorded: 0,
                            send_failure: None,
                            probe_failure: None,
                        };
                        (lane.number, health.unwrap_or_else(|| new(lane)))
                    })
                    .collect();
                self.active = Some(now);
            }
            Observation::Polled => self.active = Some(now),
            Observation::Recorded { lane, events, .. } => {
                self.active = Some(now);
                self.successes.acknowledgement = Some(now);
                let events = u64::try_from(events).unwrap_or(u64::MAX);
                self.recorded += events;
                self.progress.lane_succeeded(lane);
                if let Some(health) = self.lanes.get_mut(&lane) {
                    health.recorded += events;
                }
            }
            Observation::LaneWaits { lane, failure } => {
                if let Some(health) = self.lanes.get_mut(&lane.number) {
                    let since = health.send_failure.take().map_or(now, |(since, _)| since);
                    health.send_failure = Some((since, failure));
                }
            }
            Observation::LaneGoes(lane) => {
                self.active = Some(now);
                if let Some(health) = self.lanes.get_mut(&lane.number) {
                    health.send_failure = None;
                }
            }
            Observation::Trouble { lane, event_id, state, failure } => {
                self.failed_here.insert(event_id.clone());
                self.failed_since.get_or_insert(now);
                let kind = (lane.destination, state, failure.class);
                let failed = self.unlogged.entry(kind).or_default();
                failed.count += 1;
                if failed.first.len() < LOGGED_SINGLY {
                    failed.first.push((event_id, failure.reason));
                }
            }
            Observation::StoreAway(cause) => {
                let since = self.store_outage.take().map_or(now, |(since, _)| since);
                self.store_outage = Some((since, cause));
            }
            Observation::StoreBack => {
                if let Some((since, _)) = self.store_outage.take() {
                    self.progress.outage_ended(since, now);
                }
                // The silence timer restarts, since the relay could not poll until now.
                self.active = Some(now);
            }
            Observation::Unacknowledged { lane, failure, .. } => {
                self.progress.lane_failed(lane, failure.reason)
            }
            Observation::LeaseLapsed(lane) => {
                let error = "the relay's lease expired before it recorded a batch";
                self.progress.lane_failed(lane, error.to_owned());
            }
        }
    }

    /// Records that the database is reachable and the relay has started.
    pub fn start(&mut self) {
        self.started = true;
        self.store_outage = None;
    }

    pub(super) fn set_cdc_active(&mut self, active: bool) {
        self.cdc_active = active;
    }

    /// Records whether the brokers are reachable and whether they accept records for each lane.
    pub fn probe(
        &mut self,
        now: MonotonicInstant,
        brokers: Result<(), Failure>,
        ready: impl Fn(&Lane) -> Result<(), Failure>,
    ) {
        let before = self.broker_outage.take();
        let was_down = before.is_some() || brokers.is_err();
        let since = before.as_ref().map_or(now, |(since, _)| *since);
        self.broker_outage = brokers.err().map(|failure| (since, failure));

        for health in self.lanes.values_mut() {
            if let Some((since, _)) = health.send_failure.as_mut().filter(|_| was_down) {
                // A stall that outlasts the outage is a new finding.
                *since = now;
            }

            let before = health.probe_failure.take();
            let since = before.as_ref().map_or(now, |(since, _)| *since);
            // While a CDC connector publishes, the relay needs no permission to write.
            let is_expected =
                |failure: &Failure| self.cdc_active && failure.class == FailureClass::Unauthorized;
            health.send_failure.take_if(|(_, failure)| is_expected(failure));

            let probe_failure = ready(&health.lane).err().filter(|failure| !is_expected(failure));
            health.probe_failure = probe_failure.map(|failure| (since, failure));
            if before.is_some() && health.probe_failure.is_none() {
                // The silence timer restarts, since the lane could not be polled until now.
                self.active = Some(now);
            }
        }
    }

    /// Records the store's count of failed events.
    pub(crate) fn set_failed_events(&mut self, now: MonotonicInstant, count: usize) {
        self.failed_in_store = count;
        self.failed_here.clear();
        self.failed_since = (count > 0).then(|| self.failed_since.unwrap_or(now));
    }

    /// The number of failed events.
    /// The two counts may overlap, so the larger one is used as a lower bound.
    fn failed_events(&self) -> usize {
        self.failed_in_store.max(self.failed_here.len())
    }

    /// Replaces the findings of one source. A finding that persists keeps its start time.
    pub fn set_findings(
        &mut self,
        now: MonotonicInstant,
        source: &'static str,
        found: Vec<Finding>,
    ) {
        let before = self.external.remove(source).unwrap_or_default();
        let since = |new: &Finding| {
            let same = |(_, old): &&(_, Finding)| (old.code, &old.about) == (new.code, &new.about);
            before.iter().find(same).map_or(now, |(since, _)| *since)
        };
        let found = found.into_iter().map(|new| (since(&new), new));
        self.external.insert(source, found.collect());
    }

    pub(super) fn set_lane_heads(&mut self, now: MonotonicInstant, heads: Vec<LaneHead>) {
        let reasons = self.reasons(now);
        let others: Vec<_> = reasons.iter().map(|reason| &reason.finding).collect();
        self.progress.set_lanes(heads, &others, now);
    }

    /// The current findings.
    pub fn reasons(&self, now: MonotonicInstant) -> Vec<Reason> {
        let mut found = Vec::new();
        if let Some((since, cause)) = &self.store_outage {
            let finding = Finding {
                code: code::STORE_AWAY,
                about: About::Whole("database"),
                stops: &[Role::Relay, Role::Append],
                text: format!("{cause}. The relay retries automatically."),
            };
            found.push((*since, finding));
        }

        if let Some((since, failure)) = &self.broker_outage {
            let finding = Finding {
                code: failure.code(),
                about: About::Whole("brokers"),
                stops: &[Role::Producer, Role::Relay],
                text: format!("{}. {}", failure.reason, self.broker.advice(failure)),
            };
            found.push((*since, finding));
        } else {
            found.extend(self.stalled_lanes());
        }

        // Silence is reported only if no outage, stall or quota explains it.
        if let Some(active) = self.active
            && found.is_empty()
            && self.external.get(QUOTA).is_none_or(Vec::is_empty)
            && !self.lanes.is_empty()
            && active.until(now) > SILENCE
        {
            let finding = Finding {
                code: code::SILENT,
                about: About::Whole("relay"),
                stops: &[Role::Relay],
                text: format!(
                    "the relay has not polled the outbox or recorded a delivery for over {} s; a request to PostgreSQL \
                     or the broker may be hanging. Check both for locks, overload and network problems",
                    SILENCE.as_secs()
                ),
            };
            found.push((active, finding));
        }

        if let Some(since) = self.failed_since {
            let finding = Finding::failed_events(self.failed_events() as u64);
            found.push((since, finding));
        }

        found.extend(self.external.values().flatten().cloned());
        let others: Vec<_> = found.iter().map(|(_, finding)| finding).collect();
        let stalls = self.progress.findings(&others, now);
        found.extend(stalls);

        let reason = |(since, finding): (MonotonicInstant, _)| Reason {
            finding,
            seconds: since.until(now).as_secs(),
            since,
        };
        found.into_iter().map(reason).collect()
    }

    /// One finding per destination and cause.
    /// The relay stays ready while any partition of the destination works.
    fn stalled_lanes(&self) -> impl Iterator<Item = (MonotonicInstant, Finding)> {
        let mut counts = BTreeMap::<_, LaneCounts>::new();
        let mut waiting = BTreeMap::<_, Vec<_>>::new();
        for lane in self.lanes.values() {
            let destination = &lane.lane.destination;
            let count = counts.entry(destination).or_default();
            count.all += 1;
            if let Some((since, failure)) = lane.stall() {
                let cause = (destination, failure.code());
                waiting.entry(cause).or_default().push((*since, failure));
            } else {
                count.working += 1;
            }
        }

        waiting.into_iter().map(move |((destination, code), lanes)| {
            let (since, failure) =
                lanes.iter().min_by_key(|(since, _)| *since).expect("one at least");

            let LaneCounts { all, working } = counts[destination];
            let subject = match all {
                1 => "delivery is".to_owned(),
                _ => format!("{} of {all} partitions are", lanes.len()),
            };
            let finding = Finding {
                code,
                about: About::Destination(destination.clone()),
                stops: match working {
                    0 => &[Role::Producer, Role::Relay],
                    _ => &[],
                },
                text: format!(
                    "{subject} stalled: {}. {}",
                    failure.reason,
                    self.broker.advice(failure)
                ),
            };
            (*since, finding)
        })
    }

    fn update_readiness(
        &mut self,
        now: MonotonicInstant,
        reasons: &[Reason],
    ) -> BTreeMap<Role, bool> {
        let update = |role: Role| {
            let stopped = reasons.iter().any(|reason| reason.finding.stops.contains(&role));
            let readiness = self.readiness.entry(role).or_default();
            (role, readiness.update(self.started && !stopped, now, self.debounce))
        };
        Role::ALL.into_iter().map(update).collect()
    }

    /// The changes since the last call.
    pub(super) fn take_log_entries(&mut self, now: MonotonicInstant) -> Vec<LogEntry> {
        let mut lines = Vec::new();
        let before = std::mem::take(&mut self.logged);
        let reasons = self.reasons(now);
        self.update_readiness(now, &reasons);
        if reasons.iter().all(|reason| reason.finding.code != code::STORE_AWAY) {
            lines.extend(self.progress.take_log_entries());
        }

        lines.extend(self.log_started_findings(reasons, &before, now));
        lines.extend(self.log_cleared_findings(before, now));
        for (kind, failed) in std::mem::take(&mut self.unlogged) {
            lines.extend(failure_lines(&kind, failed, self.is_development));
        }
        lines
    }

    /// The lines for findings that are not among those logged `before`, or that show a new cause.
    /// It refills `self.logged`.
    fn log_started_findings(
        &mut self,
        reasons: Vec<Reason>,
        before: &BTreeMap<(&'static str, About), MonotonicInstant>,
        now: MonotonicInstant,
    ) -> Vec<LogEntry> {
        let mut lines = Vec::new();
        for Reason { finding, since, .. } in reasons {
            let key = (finding.code, finding.about.clone());
            // Events that failed in this process get their own lines from `failure_lines`.
            let detailed = finding.code == code::TROUBLE && !self.unlogged.is_empty();
            let started = !before.contains_key(&key) && !detailed;
            let is_too_recent = started && since.until(now) < LOG_DELAY;
            if is_too_recent || LOGGED_AT_SOURCE.contains(&finding.code) {
                continue;
            }

            let line = |level| LogEntry::new(level, finding.code, &finding.about, &finding.text);
            if finding.code == code::RELAY_STARTING && since.until(now) < SLOW_START {
                if !std::mem::replace(&mut self.is_start_logged, true) {
                    lines.push(line(Level::Info));
                }
                continue;
            }

            let new_cause = finding.code == code::STORE_AWAY
                && self.logged_causes.len() < LOGGED_CAUSES
                && self.logged_causes.insert(finding.text.clone());
            let new_step = Step::named_in(&finding.text)
                .is_some_and(|step| self.logged_steps.insert((key.clone(), step)));
            if started || new_cause || new_step {
                lines.push(line(Level::Warn));
            }
            self.logged.insert(key, since);
        }

        self.logged_steps.retain(|(key, _)| self.logged.contains_key(key));
        lines
    }

    /// The lines for findings that were logged `before`, and are no longer in `self.logged`.
    fn log_cleared_findings(
        &mut self,
        before: BTreeMap<(&'static str, About), MonotonicInstant>,
        now: MonotonicInstant,
    ) -> Vec<LogEntry> {
        let mut lines = Vec::new();
        for ((code, about), since) in before {
            if !self.logged.contains_key(&(code, about.clone())) {
                if code == code::STORE_AWAY {
                    self.logged_causes.clear();
                }
                let text =
                    format!("warning cleared after {} s ({code})", since.until(now).as_secs());
                lines.push(LogEntry::new(Level::Info, code, &about, &text));
            }
        }
        lines
    }

    /// The current health. It is served without authentication, so it omits addresses.
    pub fn report(&mut self, now: MonotonicInstant) -> Report {
        let mut reasons = self.reasons(now);
        for Reason { finding, .. } in &mut reasons {
            finding.text = without_addresses(&finding.text);
        }

        let roles = self.update_readiness(now, &reasons);
        let lane = |health: &LaneHealth| LaneReport {
            lane: health.lane.number,
            destination: health.lane.destination.to_string(),
            partition: health.lane.partition,
            recorded: health.recorded,
            waits_for: health.stall().map(|(_, failure)| without_addresses(&failure.to_string())),
        };

        Report {
            started: self.started,
            ready: Role::OWN_WORK.iter().all(|role| roles[role]),
            roles,
            reasons,
            seconds_since_active: self.active.map(|active| active.until(now).as_secs()),
            recorded: self.recorded,
            failed_events: self.failed_events(),
            lanes: self.lanes.values().map(lane).collect(),
        }
    }
}

/// One line per event, or one for all if there are many.
fn failure_lines(
    (destination, state, class): &FailureKind,
    FailedEvents { count, first }: FailedEvents,
    is_development: bool,
) -> Vec<LogEntry> {
    let about = About::Destination(destination.clone());
    let line = |event: &String, text: String| LogEntry {
        event_id: Some(event.clone()),
        ..LogEntry::new(Level::Error, class.as_str(), &about, &text)
    };

    let advice = match class {
        FailureClass::InvalidPayload if is_development => DEVELOPMENT_PAYLOAD_ADVICE,
        _ => advice(*class),
    };

    if count > LOGGED_SINGLY {
        let (event, reason) = &first[0];
        let text = format!(
            "{count} events failed ({state}) and block later events of their aggregates. First failure: \
             {reason}. {advice} Details: `countersign events list`"
        );
        return vec![line(event, text)];
    }

    let lines = first.iter().map(|(event, reason)| {
        line(
            event,
            format!(
                "event {event} failed ({state}) and blocks later events of its aggregate: \
                 {reason}. {advice} Details: `{}`",
                crate::shell::command("events show", event)
            ),
        )
    });
    lines.collect()
}
