//! Builds the report of `countersign status`: the deployment's components, and its problems with
//! their next steps.
//!
//! A *finding* is a health problem with a stable code. A *principal* is the authenticated caller,
//! who may be limited to some tenants or destinations (logical names of topics).
//!
//! Invariant: a problem is a finding of [`crate::health`]. Findings that the store can show are
//! derived when the status is read, so they need no running relay. The others are those that the
//! live relays have saved with [`report_findings`].

mod advice;
pub mod ports;
mod problems;
mod reader;
mod report;
mod snapshot;
#[cfg(test)]
mod tests;

pub use advice::Step;
pub use problems::Problem;
pub use reader::StatusReader;
pub use report::report_findings;
pub use snapshot::Snapshot;

use crate::health::jobs::FailedCount;
use crate::operator::access::{covers_destination, may_read};
use crate::operator::ports::{EventSummary, PauseTarget};
use crate::operator::{Denial, Principal};
use crate::status::ports::ReportedFinding;
use domain_core::identity::LogicalDestinationId;
use std::collections::BTreeMap;

/// The deployment as one principal may see it.
#[derive(Debug)]
pub struct Status {
    /// The data that was read from the store.
    pub snapshot: Snapshot,
    /// The problems and notices, in the order in which to resolve them.
    pub problems: Vec<Problem>,
}

impl StatusReader {
    /// The status of the deployment.
    /// `local` has the findings of the calling process, if it runs a relay.
    pub async fn read(
        &self,
        principal: &Principal,
        local: Vec<ReportedFinding>,
    ) -> Result<Status, Denial> {
        may_read(principal)?;
        let mut snapshot = Snapshot::read(self).await?;

        // The snapshot counts all failed events, so count again those that a limited principal may
        // see. An unknown snapshot has no counts: a schema change kept its tables from being read.
        if principal.is_limited() && !snapshot.is_unknown() {
            let events =
                self.operators.count_visible_failures(principal, &mut snapshot.outbox).await?;
            snapshot.deployment.depth.failures = group_failures(&events);
        }

        let problems = problems::of(&snapshot, local);
        let mut status = Status { snapshot, problems };
        status.limit_to(principal);
        Ok(status)
    }
}

impl Status {
    /// Hides the problems and the data outside a limited principal's destinations.
    fn limit_to(&mut self, principal: &Principal) {
        if !principal.is_limited() {
            return;
        }

        let covers = |name: &String| {
            LogicalDestinationId::parse(name.as_str())
                .is_ok_and(|name| principal.destinations.covers(&name))
        };

        // Backlog problems concern the whole outbox. They are shown only to a principal that has
        // failed or pending events in it.
        let depth = &self.snapshot.deployment.depth;
        let has_backlog = !depth.failures.is_empty()
            || depth
                .destinations
                .iter()
                .any(|pending| pending.events > 0 && covers(&pending.destination));
        self.problems.retain(|Problem { finding, .. }| match finding.code.as_str() {
            // These concern adopted tables, which are hidden below.
            code if code.starts_with("ADOPTION_") => false,
            code if code.starts_with("BACKLOG_") => has_backlog,
            _ => finding.subscription.is_none() && finding.destination.iter().all(covers),
        });

        let snapshot = &mut self.snapshot;
        let inventory = &mut snapshot.deployment.inventory;
        inventory.destinations.retain(|destination| covers(&destination.name));
        inventory.contracts.retain(|contract| covers(&contract.destination));
        for relay in &mut inventory.relays {
            relay.destinations.retain(covers);
        }

        // An account has the counts with which reconciliation compares the outbox and a topic.
        snapshot.accounts.retain(|account| {
            account.destination.as_ref().is_some_and(|name| covers_destination(principal, name))
        });

        // Adopted tables (applications' own outbox tables), subscriptions with their health, and
        // paused aggregates mix destinations and tenants, so all of them are hidden.
        snapshot.deployment.adopted_tables.clear();
        snapshot.subscriptions.clear();
        snapshot.health.clear();
        snapshot.outbox.pauses.retain(|pause| !matches!(pause, PauseTarget::Aggregate(_)));
    }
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
