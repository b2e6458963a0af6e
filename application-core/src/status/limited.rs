//! The status for a principal whose roles are limited to some destinations or tenants.
//!
//! Invariant: each figure and finding is derived from the principal's own events, or concerns a
//! shared component and neither counts nor quotes events.

use super::ports::{OwnEvents, ReportedFinding};
use super::{Problem, Snapshot, Status, StatusReader, problems};
use crate::health::jobs::{FailedCount, Waiting};
use crate::health::progress::DELIVERY_LIMIT;
use crate::health::{About, Finding};
use crate::operator::access::{covers_destination, narrowed};
use crate::operator::ports::{EventSummary, Filter, OutboxStatus, PauseTarget};
use crate::operator::{Denial, Principal, Reach};
use domain_core::delivery::State;
use domain_core::identity::LogicalDestinationId;
use domain_core::severity::{Severity, code};
use std::collections::BTreeMap;

/// The codes whose findings neither count nor quote events. Any other code may, including those of
/// a later release.
const WITHOUT_EVENTS: [&str; 38] = [
    code::AUTHENTICATION_FAILED,
    code::BROKER_UNAVAILABLE,
    code::CDC_CONNECTOR_DOWN,
    code::CDC_DRIFT,
    code::CERTIFICATE_EXPIRING,
    code::CITUS_UNGUARDED,
    code::CLIENT_CLOSED,
    code::CLUSTER_CHANGED,
    code::CUTOVER_STALLED,
    code::DATABASE_COPY,
    code::DATABASE_READ_ONLY,
    code::DATA_GAP_SUSPECTED,
    code::DEADLINE_EXCEEDED,
    code::DESTINATION_CHANGED,
    code::DESTINATION_MISSING,
    code::DOWN,
    code::FENCED,
    code::FROZEN,
    code::NOTHING_PUBLISHED,
    code::NO_SOCKET,
    code::NO_TOKEN,
    code::OUTBOX_EXPOSED,
    code::REGISTRY_RULE,
    code::RELAY_STARTING,
    code::SCHEMA_CHANGED,
    code::SCHEMA_MISSING,
    code::SECRETS_REFUSED,
    code::SILENT,
    code::STORE_AWAY,
    code::STORE_REFUSED,
    code::TASK_FAILED,
    code::THROTTLED,
    code::TLS_FAILED,
    code::TOKEN_KEYS_AWAY,
    code::TOPIC_NOT_DURABLE,
    code::TOPIC_RECREATED,
    code::UNAUTHORIZED,
    code::VERIFICATION_PENDING,
];

const PAGE: u32 = 1_000;
/// The cursor of a list's first page. Every event's position is after it.
const START: i64 = 0;

/// The part of the outbox that belongs to a principal.
#[derive(Default)]
pub(super) struct Share {
    /// Its events that need an operator.
    failed: Vec<EventSummary>,
    destinations: Vec<OwnEvents>,
}

impl ReportedFinding {
    /// Whether a principal may see this finding, which a process has made from all events.
    pub fn is_visible_to(&self, principal: &Principal) -> bool {
        let is_without_events = WITHOUT_EVENTS.contains(&self.code.as_str());
        match &self.destination {
            _ if !principal.is_limited() => true,
            // A subscription's topic mixes destinations and tenants.
            _ if self.subscription.is_some() => false,
            Some(name) => {
                covers(principal, name) && (principal.tenants == Reach::All || is_without_events)
            }
            None => is_without_events,
        }
    }
}

impl Status {
    /// The status of a limited principal, given its share of the outbox.
    pub(super) fn limited(
        principal: &Principal,
        mut snapshot: Snapshot,
        local: Vec<ReportedFinding>,
        share: &Share,
    ) -> Self {
        let all_problems = problems::of(&snapshot, local.clone());
        hide_components(principal, &mut snapshot);

        let deployment = &mut snapshot.deployment;
        deployment.depth.failures = group_failures(&share.failed);
        if principal.tenants != Reach::All {
            deployment.depth.destinations = share.destinations.iter().map(pending).collect();
            let missing = share.destinations.iter().filter(|own| own.missing > 0);
            let missing = missing.map(|own| Finding::own_events_missing(own.about(), own.missing));
            deployment.findings.extend(missing);
        }

        let delayed = share.destinations.iter().filter(|own| {
            own.pending_for > DELIVERY_LIMIT
                && !snapshot.is_paused(own.destination.as_str())
                && has_hidden_cause(principal, own, &all_problems)
        });
        let delays = delayed.map(|own| Finding::own_event_delayed(own.about(), own.pending_for));
        let mut reported = visible_findings(principal, local);
        reported.extend(delays.map(ReportedFinding::from));

        let mut problems = problems::of(&snapshot, reported);
        problems.retain(|problem| problem.finding.subscription.is_none());
        Self { snapshot, problems }
    }
}

impl StatusReader {
    /// Replaces the outbox's figures with the principal's own, and hides the pauses of others.
    pub(super) async fn limit_outbox(
        &self,
        principal: &Principal,
        outbox: &mut OutboxStatus,
    ) -> Result<Share, Denial> {
        let share = self.share(principal).await?;
        let count =
            |state| share.failed.iter().filter(|event| event.delivery.state == state).count();
        outbox.exhausted = count(State::Exhausted) as u64;
        outbox.held = count(State::Hold) as u64;

        // The store may have left some failed events unexamined.
        let unresolved: u64 = share.destinations.iter().map(|own| own.unresolved).sum();
        outbox.backlog.unresolved =
            unresolved.max(share.failed.len() as u64).min(Snapshot::COUNTED);
        outbox.backlog.oldest = share.destinations.iter().filter_map(|own| own.oldest).min();

        // The list has one event for each blocked aggregate.
        let blocked = self.operators.blocked_aggregates(principal, START, EventSummary::COUNTED);
        outbox.aggregates = blocked.await?.events.len() as u64;

        outbox.pauses.retain(|pause| match pause {
            PauseTarget::Everything => true,
            PauseTarget::Destination(destination) => principal.destinations.covers(destination),
            // An ordering key does not reveal its destination or tenant.
            PauseTarget::Aggregate(_) => false,
        });
        Ok(share)
    }

    async fn share(&self, principal: &Principal) -> Result<Share, Denial> {
        let mut failed = Vec::new();
        let mut cursor = Some(START);
        while let Some(after) = cursor.filter(|_| (failed.len() as u64) < Snapshot::COUNTED) {
            let page = self.operators.events(principal, Filter::default(), after, PAGE).await?;
            failed.extend(page.events);
            cursor = page.next;
        }

        let destinations = narrowed(&principal.destinations, None);
        let tenants = narrowed(&principal.tenants, None);
        let destinations = match &self.store {
            Some(store) => store.own_events(destinations.as_deref(), tenants.as_deref()).await?,
            None => Vec::new(),
        };
        Ok(Share { failed, destinations })
    }
}

impl OwnEvents {
    fn about(&self) -> About {
        About::Destination(self.destination.clone())
    }
}

fn covers(principal: &Principal, destination: &str) -> bool {
    LogicalDestinationId::parse(destination).is_ok_and(|name| principal.destinations.covers(&name))
}

/// Removes the components and findings that are outside the principal's roles, or mix them with
/// others.
fn hide_components(principal: &Principal, snapshot: &mut Snapshot) {
    let deployment = &mut snapshot.deployment;
    let inventory = &mut deployment.inventory;
    inventory.destinations.retain(|destination| covers(principal, &destination.name));
    inventory.contracts.retain(|contract| covers(principal, &contract.destination));
    inventory.schedule_stall = None;
    for relay in &mut inventory.relays {
        relay.destinations.retain(|name| covers(principal, name));
        relay.findings = visible_findings(principal, std::mem::take(&mut relay.findings));
    }

    deployment.adopted_tables.clear();
    deployment
        .findings
        .retain(|finding| ReportedFinding::from(finding.clone()).is_visible_to(principal));

    snapshot.subscriptions.clear();
    snapshot.health.clear();
    snapshot.held.clear();
    snapshot.accounts.retain(|account| {
        account.destination.as_ref().is_some_and(|name| covers_destination(principal, name))
    });
}

/// The findings that a principal may see. One that stops the whole of its destination stays,
/// without its cause.
fn visible_findings(principal: &Principal, findings: Vec<ReportedFinding>) -> Vec<ReportedFinding> {
    let visible = findings.into_iter().filter_map(|finding| {
        if finding.is_visible_to(principal) {
            return Some(finding);
        }

        let is_own = finding.destination.as_ref().is_some_and(|name| covers(principal, name));
        (is_own && finding.stops_relay).then(|| ReportedFinding {
            code: code::DELIVERY_STALLED.to_owned(),
            text: format!("a relay cannot deliver to this destination. {}", Finding::HIDDEN_CAUSE),
            ..finding
        })
    });
    visible.collect()
}

/// Whether a page that the principal may not see can explain why its events wait. Without one, the
/// wait is within the deployment's limits.
fn has_hidden_cause(principal: &Principal, own: &OwnEvents, all_problems: &[Problem]) -> bool {
    all_problems.iter().any(|Problem { finding, severity, .. }| {
        *severity == Severity::Page
            && finding.subscription.is_none()
            && finding.destination.iter().all(|name| name == own.destination.as_str())
            && !finding.is_visible_to(principal)
    })
}

fn pending(own: &OwnEvents) -> Waiting {
    let destination = own.destination.to_string();
    Waiting { destination, events: own.pending, uncounted: 0, age: own.pending_for }
}

/// Counts events by destination, state and failure class.
fn group_failures(events: &[EventSummary]) -> Vec<FailedCount> {
    let mut groups = BTreeMap::new();
    for event in events {
        let class = event.failure.as_ref().map_or("", |failure| failure.class.as_str());
        let key = (event.destination.as_str(), event.delivery.state.as_str(), class);
        *groups.entry(key).or_default() += 1;
    }

    let counts = groups.into_iter().map(|((destination, state, class), events)| FailedCount {
        destination: destination.to_owned(),
        state: state.to_owned(),
        class: class.to_owned(),
        events,
    });
    counts.collect()
}
