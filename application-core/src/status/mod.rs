//! Builds the report of `countersign status`: the deployment's components, and its problems with
//! their next steps. The caller may be limited to some tenants or destinations.
//!
//! Invariant: a problem is a finding of [`crate::health`]. Findings that the store can show are
//! derived when the status is read, so they need no running relay. The others are those that the
//! live relays have saved with [`report_findings`].

mod advice;
mod limited;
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

use crate::operator::access::may_read;
use crate::operator::ports::OutboxStatus;
use crate::operator::{Denial, Principal};
use crate::status::ports::ReportedFinding;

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
        if !principal.is_limited() {
            let problems = problems::of(&snapshot, local);
            return Ok(Status { snapshot, problems });
        }

        // An unknown snapshot has no counts: a schema change kept its tables from being read.
        let share = if snapshot.is_unknown() {
            limited::Share::default()
        } else {
            self.limit_outbox(principal, &mut snapshot.outbox).await?
        };
        Ok(Status::limited(principal, snapshot, local, &share))
    }

    /// The status of the outbox alone. Counting stops at [`Snapshot::COUNTED`].
    pub async fn outbox(&self, principal: &Principal) -> Result<OutboxStatus, Denial> {
        may_read(principal)?;
        let mut outbox = self.operators.view.outbox(Snapshot::COUNTED).await?;
        if principal.is_limited() {
            self.limit_outbox(principal, &mut outbox).await?;
        }
        Ok(outbox)
    }
}
