//! Searches the audit log, and finds the rows in which an operator requested or approved a job: a
//! bulk action, a replay or an erasure.
//!
//! Invariant: only a principal (an authenticated operator) who may read gets a row. The callers
//! pass jobs that the same principal has read, so a principal limited to some tenants learns of no
//! others.

use super::access::{authorize, may_read};
use super::audited_approval::{self, Approval};
use super::{Denial, Operators, Principal};
use crate::inbox::ports::ReplayStatus;
use crate::operator::ports::AuditCriteria;
use crate::operator::ports::BulkStatus;
use crate::operator::ports::PageRequest;
use domain_core::audit::AuditRow;
use domain_core::identity::CommandId;
use domain_core::permission::Permission;
use std::collections::BTreeSet;

/// The audit names of the actions that approve a job. The row's subject is the job's id.
const APPROVE_ACTIONS: &[&str] = &["approve_bulk", "approve_replay", "approve_erasure"];

/// The audit names of the actions that create a bulk action. The row's subject is its id.
const CREATE_BULK_ACTIONS: &[&str] = &[
    "select_bulk",
    "select_compensation",
    "select_held_records",
    "select_listed",
    "select_republish",
];

impl Operators {
    /// Searches the audit log.
    ///
    /// # Errors
    /// [`Denial`]; a principal limited to some tenants or destinations cannot read the log.
    pub async fn search_audit(
        &self,
        principal: &Principal,
        criteria: &AuditCriteria,
        page: PageRequest,
    ) -> Result<Vec<AuditRow>, Denial> {
        let covers_everything = !principal.is_limited();
        authorize(principal, covers_everything, &[Permission::Audit])?;
        Ok(self.view.search_audit(criteria, page).await?)
    }

    /// How the actions of these audit rows were approved. A row without an approval is left out.
    pub async fn approvals(
        &self,
        principal: &Principal,
        rows: &[AuditRow],
    ) -> Result<Vec<Approval>, Denial> {
        // The rows come from the audit log or from an event's history, so either permission will
        // do.
        if !principal.may(Permission::Audit) {
            may_read(principal)?;
        }

        let jobs = rows.iter().filter_map(audited_approval::job_of).collect();
        let approving_rows = self.rows_about(jobs, APPROVE_ACTIONS).await?;
        Ok(rows.iter().filter_map(|row| Approval::of(row, &approving_rows)).collect())
    }

    /// The audit rows that requested bulk actions which the principal has read, so that a second
    /// operator sees who asked and why.
    pub async fn bulk_requests(
        &self,
        principal: &Principal,
        bulks: &[BulkStatus],
    ) -> Result<Vec<AuditRow>, Denial> {
        may_read(principal)?;
        let ids = bulks.iter().map(|bulk| bulk.id.as_str());
        self.rows_about(ids.collect(), CREATE_BULK_ACTIONS).await
    }

    /// The audit rows that requested replays of the same consumers as these. A row's subject is the
    /// consumer, and its `command` is its replay's id.
    pub async fn replay_requests(
        &self,
        principal: &Principal,
        replays: &[ReplayStatus],
    ) -> Result<Vec<AuditRow>, Denial> {
        may_read(principal)?;
        let consumers = replays.iter().map(|replay| replay.consumer.id.as_str());
        self.rows_about(consumers.collect(), &["replay"]).await
    }

    /// The audit row that requested an erasure.
    pub async fn erasure_request(
        &self,
        principal: &Principal,
        erasure: &CommandId,
    ) -> Result<Option<AuditRow>, Denial> {
        may_read(principal)?;
        Ok(self.rows_about([erasure.as_str()].into(), &["request_erasure"]).await?.pop())
    }

    /// Every approval of the bulk actions or replays with these ids, which the principal has read.
    /// Newest first.
    pub async fn approvals_of(
        &self,
        principal: &Principal,
        ids: BTreeSet<&str>,
    ) -> Result<Vec<AuditRow>, Denial> {
        may_read(principal)?;
        self.rows_about(ids, APPROVE_ACTIONS).await
    }

    /// All rows of one of the `actions` on one of the `subjects`, newest first.
    async fn rows_about(
        &self,
        subjects: BTreeSet<&str>,
        actions: &[&str],
    ) -> Result<Vec<AuditRow>, Denial> {
        if subjects.is_empty() {
            return Ok(Vec::new());
        }
        let criteria = AuditCriteria {
            subjects: Some(subjects.into_iter().map(str::to_owned).collect()),
            actions: Some(actions.iter().copied().map(str::to_owned).collect()),
            ..AuditCriteria::default()
        };
        let all = PageRequest { cursor: None, newest_first: true, limit: u32::MAX };
        Ok(self.view.search_audit(&criteria, all).await?)
    }
}
