//! Audit search, and how each audited action was approved.
//!
//! Invariant: a second operator is named as approver only if the audit log has that operator's own
//! approval. The `approval` column cannot tell: it holds either an approver's name or whatever the
//! acting operator typed.

use super::access::{authorize, may_read};
use super::approval::is_second_operator;
use super::{Denial, Operators, Principal};
use crate::inbox::ports::ReplayStatus;
use crate::operator::ports::AuditCriteria;
use crate::operator::ports::BulkStatus;
use crate::operator::ports::PageRequest;
use domain_core::audit::AuditRow;
use domain_core::identity::CommandId;
use domain_core::permission::Permission;
use std::collections::BTreeSet;

/// The actions by which an operator approves the bulk action, replay or erasure that is their
/// subject.
const APPROVING: &[&str] = &["approve_bulk", "approve_replay", "approve_erasure"];

/// The actions that create the bulk action that is their subject.
const SELECTING: &[&str] = &[
    "select_bulk",
    "select_compensation",
    "select_held_records",
    "select_listed",
    "select_republish",
];

/// How an audited action was approved. At least one of the two kinds is present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approval {
    /// The number of the action's audit row.
    pub number: i64,
    /// The second operator, who approved in a request of their own.
    pub approved_by: Option<String>,
    /// The text that the acting operator typed.
    pub unverified_reference: Option<String>,
}

impl Operators {
    /// Searches the audit log.
    ///
    /// # Errors
    /// [`Denial`]; a principal limited to some tenants or destinations cannot read the log.
    pub async fn search_audit(
        &self,
        who: &Principal,
        criteria: &AuditCriteria,
        page: PageRequest,
    ) -> Result<Vec<AuditRow>, Denial> {
        authorize(who, !who.is_limited(), &[Permission::Audit])?;
        Ok(self.view.search_audit(criteria, page).await?)
    }

    /// The approvals of audit rows that the principal has read.
    pub async fn approvals(
        &self,
        who: &Principal,
        rows: &[AuditRow],
    ) -> Result<Vec<Approval>, Denial> {
        if !who.may(Permission::Audit) {
            may_read(who)?;
        }
        let subjects: BTreeSet<_> = rows.iter().filter_map(approved_subject).collect();
        let given = self.rows_about(subjects, APPROVING).await?;
        let approvals = rows.iter().filter_map(|row| approval(row, &given));
        Ok(approvals.collect())
    }

    /// The audit rows that requested bulk actions which the principal has read, so that a second
    /// operator sees who asked and why.
    pub async fn bulk_requests(
        &self,
        who: &Principal,
        bulks: &[BulkStatus],
    ) -> Result<Vec<AuditRow>, Denial> {
        may_read(who)?;
        let ids = bulks.iter().map(|bulk| bulk.id.as_str());
        self.rows_about(ids.collect(), SELECTING).await
    }

    /// Like [`Self::bulk_requests`], for replays. A row's `command` is its replay's id.
    pub async fn replay_requests(
        &self,
        who: &Principal,
        replays: &[ReplayStatus],
    ) -> Result<Vec<AuditRow>, Denial> {
        may_read(who)?;
        let consumers = replays.iter().map(|replay| replay.consumer.id.as_str());
        self.rows_about(consumers.collect(), &["replay"]).await
    }

    /// Like [`Self::bulk_requests`], for an erasure.
    pub async fn erasure_request(
        &self,
        who: &Principal,
        erasure: &CommandId,
    ) -> Result<Option<AuditRow>, Denial> {
        may_read(who)?;
        Ok(self.rows_about([erasure.as_str()].into(), &["request_erasure"]).await?.pop())
    }

    /// Every approval of the bulk actions or replays with these ids, which the principal has read.
    /// Newest first.
    pub async fn approvals_of(
        &self,
        who: &Principal,
        ids: BTreeSet<&str>,
    ) -> Result<Vec<AuditRow>, Denial> {
        may_read(who)?;
        self.rows_about(ids, APPROVING).await
    }

    /// Newest first.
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

/// The id of the bulk action or replay that a row may be carrying out.
fn approved_subject(row: &AuditRow) -> Option<&str> {
    let entry = &row.entry;
    if entry.act.starts_with("apply_") {
        return Some(&entry.subject);
    }
    // A bulk item's row has the bulk action's id in `command`.
    // Exclude payload reads, which alone can reuse an id.
    let is_read = entry.permission.as_deref() == Some(Permission::Payload.as_str());
    let command = entry.command.as_deref();
    command.filter(|_| entry.approval.is_some() && !is_read)
}

/// `given` holds the approving rows, newest first.
fn approval(row: &AuditRow, given: &[AuditRow]) -> Option<Approval> {
    let entry = &row.entry;
    let subject = approved_subject(row);
    let approver = given
        .iter()
        .find(|approval| {
            approval.number < row.number && Some(approval.entry.subject.as_str()) == subject
        })
        .map(|approval| &approval.entry.operator);
    let approved_by =
        approver.filter(|name| is_second_operator(&entry.operator, Some(name.as_str())));

    let typed = entry.approval.as_ref().filter(|text| Some(*text) != approver);
    (approved_by.is_some() || typed.is_some()).then(|| Approval {
        number: row.number,
        approved_by: approved_by.cloned(),
        unverified_reference: typed.cloned(),
    })
}
