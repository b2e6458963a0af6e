//! Builds the report of `countersign status`: the deployment's components, and its problems with
//! their next steps.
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

use crate::operator::access::{covers_destination, may_read};
use crate::operator::ports::PauseTarget;
use crate::operator::{Denial, Principal};
use crate::status::ports::ReportedFinding;
use domain_core::identity::LogicalDestinationId;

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
        who: &Principal,
        local: Vec<ReportedFinding>,
    ) -> Result<Status, Denial> {
        may_read(who)?;
        let snapshot = Snapshot::read(self).await?;
        let problems = problems::of(&snapshot, local);
        let mut status = Status { snapshot, problems };
        status.limit_to(who);
        Ok(status)
    }
}

impl Status {
    /// Hides data outside a restricted principal's destinations, including accounts (reconciliation
    /// counts). It hides all subscriptions, adopted tables and paused aggregates, because those mix
    /// destinations and tenants.
    fn limit_to(&mut self, who: &Principal) {
        if !who.is_limited() {
            return;
        }

        let covers = |name: &String| {
            LogicalDestinationId::parse(name.as_str())
                .is_ok_and(|name| who.destinations.covers(&name))
        };
        self.problems.retain(|Problem { finding, .. }| {
            finding.subscription.is_none() && finding.destination.iter().all(covers)
        });

        let snapshot = &mut self.snapshot;
        let inventory = &mut snapshot.deployment.inventory;
        inventory.destinations.retain(|destination| covers(&destination.name));
        inventory.contracts.retain(|contract| covers(&contract.destination));
        for relay in &mut inventory.relays {
            relay.destinations.retain(covers);
        }

        snapshot.deployment.adopted_tables.clear();
        snapshot.subscriptions.clear();
        snapshot.health.clear();
        snapshot.accounts.retain(|account| {
            (account.destination.as_ref()).is_some_and(|name| covers_destination(who, name))
        });
        (snapshot.outbox.pauses).retain(|pause| !matches!(pause, PauseTarget::Aggregate(_)));
    }
}
