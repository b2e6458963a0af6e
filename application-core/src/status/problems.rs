//! Builds the problem list of `countersign status`: merges the findings derived from the store with
//! those that relays saved, drops duplicates, and sorts causes first.

use super::advice::{self, Step};
use super::snapshot::Snapshot;
use crate::BrokerKind;
use crate::health::{About, Finding, SubscriptionHealth, progress, routes};
use crate::history::ports::reconciliation::Stall;
use crate::inbox::ports::NO_WORKER;
use crate::jobs::{backlog, reconciliation};
use crate::operator::ports::SubscriptionStatus;
use crate::relay::ports::{RouteProblem, RouteProblemKind};
use crate::status::ports::{LiveRelay, PublishedDestination, ReportedFinding};
use domain_core::identity::LogicalDestinationId;
use domain_core::severity::Severity;
use domain_core::severity::code;

/// The codes that are always derived from the store.
/// A relay's copy can be 15 seconds old, and only supplies the age.
const DERIVED: [&str; 24] = [
    code::ADOPTION_QUARANTINE,
    code::ADOPTION_STALLED,
    code::ADOPTION_TRIGGER,
    code::CITUS_UNGUARDED,
    code::CUTOVER_STALLED,
    code::DEAD_LETTER,
    code::DELIVERY_RETRIED,
    code::EVENTS_MISSING,
    code::FENCED,
    code::FROZEN,
    code::INBOX_KEEPS_ALL,
    code::NOTHING_MATCHED,
    code::PAUSE_NEARS_RETENTION,
    code::RECONCILIATION_STALLED,
    code::RECORDS_HELD,
    code::SLOW_KEY,
    code::SUBSCRIPTION_FAILING,
    code::SUBSCRIPTION_PAUSED,
    code::SUBSCRIPTION_UNSERVED,
    code::TROUBLE,
    code::WORKER_MISSING,
    code::UNEXPLAINED_RECORDS,
    code::UNVERIFIED_EVENTS,
    code::VERIFICATION_PENDING,
];
/// The age from which a pending event is overdue, if its relay cannot say why it waits.
const OVERDUE_SECONDS: u64 = 60;
/// A paused destination's topic is reported once no relay has seen it for this long.
/// Relays look every five seconds.
const UNSEEN_SECONDS: u64 = 30;

/// A finding, with what an operator needs to resolve it.
#[derive(Debug, Clone)]
pub struct Problem {
    /// The finding.
    pub finding: ReportedFinding,
    /// The problem in one sentence.
    pub summary: String,
    /// The commands to run, in order. There is at least one.
    pub next: Vec<Step>,
    /// The relays that report it.
    pub relays: Vec<String>,
    /// The severity of the finding's code, or a notice if the rest of the deployment shows that it
    /// is harmless.
    pub severity: Severity,
}

/// The deployment's problems, causes first. `local` has the findings of the calling process.
pub(super) fn of(snapshot: &Snapshot, local: Vec<ReportedFinding>) -> Vec<Problem> {
    let relays = &snapshot.deployment.inventory.relays;
    let mut reported = local;
    reported.extend(relays.iter().flat_map(|relay| relay.findings.clone()));
    let mut findings = merge(&reported, derived(snapshot));
    for finding in &mut findings {
        finding.seconds = seconds_without_worker(finding, snapshot).unwrap_or(finding.seconds);
    }

    let problem = |finding: &ReportedFinding| Problem {
        summary: advice::summary(finding, snapshot),
        next: advice::steps(finding, snapshot),
        relays: (relays.iter())
            .filter(|relay| relay.findings.iter().any(|other| other.is_same(finding)))
            .map(|relay| relay.name.clone())
            .collect(),
        severity: if is_harmless(finding, snapshot) {
            Severity::Notice
        } else {
            Severity::of(&finding.code)
        },
        finding: finding.clone(),
    };

    let distinct = findings.iter().filter(|finding| !is_repeated(finding, &findings));
    let mut problems: Vec<_> = distinct.map(problem).collect();
    problems.sort_by_key(|problem| rank(&problem.finding));
    problems
}

/// One finding for each code and component, with the greatest age that any relay reported for it.
fn merge(reported: &[ReportedFinding], from_store: Vec<ReportedFinding>) -> Vec<ReportedFinding> {
    let current = reported.iter().filter(|finding| !DERIVED.contains(&finding.code.as_str()));
    let mut findings: Vec<ReportedFinding> = Vec::new();
    for mut finding in current.cloned().chain(from_store) {
        let copies = reported.iter().filter(|other| other.is_same(&finding));
        finding.seconds = copies.fold(finding.seconds, |age, copy| age.max(copy.seconds));
        if !findings.iter().any(|known| known.is_same(&finding)) {
            findings.push(finding);
        }
    }
    findings
}

/// The age of a finding about a missing worker, which the store knows. A relay's own count starts
/// again when it restarts, when the finding changes its code, and with each event of another
/// contract.
fn seconds_without_worker(finding: &ReportedFinding, snapshot: &Snapshot) -> Option<u64> {
    let name = finding.subscription.as_ref().filter(|_| finding.text.contains(NO_WORKER))?;
    let health = snapshot.health.iter().find(|health| health.name == *name)?;
    health.missing_workers.iter().map(|missing| missing.seconds).max()
}

/// The findings that the store's data shows, without any report from a relay.
fn derived(snapshot: &Snapshot) -> Vec<ReportedFinding> {
    let Snapshot { outbox, deployment, .. } = snapshot;
    let mut found = snapshot.unreadable.clone();
    found.extend(snapshot.changed_schema.clone());

    let only_consumes =
        deployment.inventory.destinations.is_empty() && !snapshot.subscriptions.is_empty();
    if snapshot.knows_relays && deployment.inventory.relays.is_empty() && !only_consumes {
        found.push(Finding::no_relay(outbox.backlog.unresolved));
    }

    for destination in &deployment.inventory.destinations {
        found.extend(of_destination(destination, snapshot));
    }

    if outbox.failed_events() > 0 {
        found.push(Finding::failed_events(outbox.failed_events()));
    }

    found.extend(deployment.inventory.schedule_stall.as_deref().map(Finding::schedule_stalled));
    found.extend(backlog::unverified(&deployment.depth));
    if outbox.epoch.frozen {
        let by_cutover = snapshot.cutover.as_ref().is_some_and(|cutover| cutover.frozen);
        found.push(backlog::appends_frozen(by_cutover));
    }

    found.extend(outbox.pauses.iter().filter_map(backlog::paused));
    for mut account in snapshot.accounts.iter().cloned() {
        // Reconciliation is expected to fall behind if no relay runs it.
        // A missing relay has its own finding.
        let name = account.destination.as_ref().map_or("", |destination| destination.as_str());
        if account.stall == Some(Stall::Behind(None)) && !is_reconciled(name, snapshot) {
            account.stall = None;
        }
        found.extend(reconciliation::findings(&account));
    }

    found.extend(deployment.findings.iter().cloned());
    found.extend(snapshot.subscriptions.iter().filter_map(of_subscription));
    found.extend(snapshot.health.iter().flat_map(SubscriptionHealth::findings));
    let held = snapshot.held.iter();
    found.extend(held.map(|(name, records)| Finding::records_held(name, *records)));

    found.into_iter().map(ReportedFinding::from).chain(derived_with_ages(snapshot)).collect()
}

/// The derived findings whose age the store knows: a stalled change of publisher (cutover), events
/// that a CDC connector may have missed, and relays that have stopped reporting.
fn derived_with_ages(snapshot: &Snapshot) -> Vec<ReportedFinding> {
    let aged = |finding: Finding, seconds| ReportedFinding { seconds, ..finding.into() };
    let cutover = snapshot.cutover.iter().filter_map(|cutover| {
        Finding::cutover_stalled(cutover).map(|finding| aged(finding, cutover.idle_seconds))
    });
    let gap = (snapshot.cdc_gap_seconds).map(|seconds| aged(Finding::cdc_gap(), seconds));
    let report = stalled_report(snapshot).map(|(finding, seconds)| aged(finding, seconds));
    cutover.chain(gap).chain(report).collect()
}

/// The finding for relays that have stopped reporting, with its age.
fn stalled_report(snapshot: &Snapshot) -> Option<(Finding, u64)> {
    let ages = snapshot.deployment.inventory.report_ages.iter();
    let (relays, ages): (Vec<_>, Vec<_>) = ages
        .map(|(relay, seconds)| (relay.as_str(), *seconds))
        .filter(|(_, seconds)| *seconds > progress::JOB_LIMIT.as_secs())
        .unzip();
    let oldest = ages.into_iter().max()?;
    Some((Finding::report_stalled(&relays), oldest))
}

/// A destination's findings: no relay serves it, its events are overdue, or its topic is missing or
/// must be verified because it, or the database server, was replaced.
fn of_destination(destination: &PublishedDestination, snapshot: &Snapshot) -> Vec<Finding> {
    let name = destination.name.as_str();
    let Ok(id) = LogicalDestinationId::parse(name) else {
        return Vec::new();
    };

    let about = || About::Destination(id.clone());
    let depths = &snapshot.deployment.depth.destinations;
    let pending = (depths.iter()).find(|depth| depth.destination == name && depth.events > 0);

    let mut found = Vec::new();
    let paused = snapshot.is_paused(name);
    let verifying = snapshot
        .accounts
        .iter()
        .find(|account| account.topic_pending && account.destination.as_ref() == Some(&id));

    let error = verifying.and_then(|account| account.topic_error.as_deref());
    if snapshot.relays_of(name).next().is_none() {
        // If no relay has a lease, the cause is reported once for all destinations.
        let relays = &snapshot.deployment.inventory.relays;
        if pending.is_some() && relays.iter().any(|relay| relay.leased) {
            let unserved = RouteProblem::new(id.clone(), RouteProblemKind::Unserved);
            found.push(routes::finding(&unserved));
        }

        // A starting relay is only a notice, which must not hide a restore.
        // It may begin to verify before its first lease.
        let is_unverified = destination.replaced || verifying.is_some();
        if is_unverified && relays.iter().any(LiveRelay::is_starting) {
            found.push(Finding::verification_pending(about(), error));
        }
        return found;
    }

    // A relay without a version is of a release that reports no findings, so it cannot say why.
    let age = pending.map_or(0, |pending| pending.age.as_secs());
    let mut relays = snapshot.relays_of(name);
    if age > OVERDUE_SECONDS && !paused && relays.any(|relay| relay.version.is_none()) {
        found.push(Finding::unexplained_backlog(about(), age));
    }

    let unseen = destination.seconds_since_seen.unwrap_or(0);
    if paused && unseen > UNSEEN_SECONDS && snapshot.relays_of(name).any(|relay| !relay.blocked) {
        found.push(Finding::topic_unseen(about(), &destination.topic, unseen));
    }
    if (destination.replaced && is_reconciled(name, snapshot)) || verifying.is_some() {
        found.push(Finding::verification_pending(about(), error));
    }
    found
}

/// Whether any relay reconciles the destination. `countersign dev` does so only for a log, which
/// the database keeps in place of a topic.
fn is_reconciled(destination: &str, snapshot: &Snapshot) -> bool {
    let is_log = snapshot.broker_of(Some(destination)) == BrokerKind::PostgreSql;
    let mut relays = snapshot.relays_of(destination);
    relays.any(|relay| is_log || relay.cluster_id.is_some())
}

/// Derives a finding from a subscription's stored state, which is the only way that Rust consumers
/// report.
fn of_subscription(subscription: &SubscriptionStatus) -> Option<Finding> {
    let name = &subscription.consumer;
    let reason = subscription.reason.as_deref();
    let code = match subscription.state.as_str() {
        "ACTIVE" | "PAUSED" | "PAUSE_PENDING" => return None,
        "INACTIVE" if subscription.stored > 0 => {
            return Some(Finding::subscription_unserved(name, subscription.stored));
        }
        "INACTIVE" => return Some(Finding::subscription_inactive(name, reason)),
        code::LOG_TRUNCATED => code::LOG_TRUNCATED,
        code::CLUSTER_CHANGED => code::CLUSTER_CHANGED,
        _ => Finding::stall_code(&subscription.stalls),
    };

    let reason = reason.unwrap_or("it has stopped until an operator resets it");
    Some(Finding { code, ..Finding::subscription_stalled(name, &[reason.to_owned()]) })
}

/// Whether another finding says the same more precisely.
fn is_repeated(finding: &ReportedFinding, all: &[ReportedFinding]) -> bool {
    all.iter().any(|other| match finding.code.as_str() {
        code::CONSUMER_WAITS => {
            other.about == finding.about && other.code != finding.code && other.text == finding.text
        }
        code::DELIVERY_RETRIED | code::SUBSCRIPTION_FAILING => {
            other.about == finding.about && other.code == code::CONSUMER_WAITS
        }
        // A relay that is refused the destination's topic does not serve it.
        code::DESTINATION_MISSING => {
            other.about == finding.about && other.code == code::DATABASE_COPY
        }
        code::CONSUMER_LAG => {
            let is_cause = matches!(&*other.code, code::CONSUMER_WAITS | code::SUBSCRIPTION_PAUSED);
            other.about == finding.about && is_cause
        }
        // Only the relay that owns a lane knows why it is stalled.
        code::DELIVERY_STALLED => {
            other.about == finding.about && progress::explains_stall(&other.code)
        }
        code::DATA_GAP_SUSPECTED => {
            finding.about == "outbox" && other.code == finding.code && other.about != finding.about
        }
        _ => false,
    })
}

/// Whether reconciliation shows that the finding is only a notice.
fn is_harmless(finding: &ReportedFinding, snapshot: &Snapshot) -> bool {
    let mut accounts =
        snapshot.accounts.iter().filter(|account| account.subscription == finding.subscription);
    let mut subscriptions = snapshot
        .subscriptions
        .iter()
        .filter(|subscription| Some(&subscription.consumer) == finding.subscription.as_ref());
    match finding.code.as_str() {
        // It is shown for an hour, and reconciliation reports the events that were lost.
        code::TOPIC_RECREATED => accounts.any(|account| account.not_checked.is_none()),
        // A stopped consumer matters once an event waits for it. Its own last lag is out of date,
        // so only reconciliation can show that none does.
        code::SUBSCRIPTION_UNSERVED => {
            let had_finished = subscriptions.all(|subscription| {
                subscription.unread + subscription.stored == 0 && subscription.reason.is_none()
            });
            let is_checked = accounts.clone().any(|account| account.not_checked.is_none());
            had_finished && is_checked && accounts.all(|account| account.in_transit == 0)
        }
        _ => false,
    }
}

/// The order of the list. Causes come before their effects, and a pause is removed last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    WholeDeployment,
    Other,
    Subscription,
    Backlog,
    Pause,
}

fn rank(finding: &ReportedFinding) -> Rank {
    match finding.code.as_str() {
        code::DOWN | code::STORE_AWAY | code::DATABASE_COPY | code::SCHEMA_CHANGED => {
            Rank::WholeDeployment
        }
        code::FENCED | code::FROZEN | code::SUBSCRIPTION_PAUSED => Rank::Pause,
        code if code.starts_with("BACKLOG_") => Rank::Backlog,
        _ if finding.subscription.is_some() => Rank::Subscription,
        _ => Rank::Other,
    }
}
