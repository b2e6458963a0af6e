//! Works out how an audited action was approved.
//!
//! A job (a bulk action, a replay or an erasure) is approved by a second operator, whose approval
//! is an audit row of its own. For other actions the acting operator types a reference, such as a
//! ticket number, which nothing verifies.
//!
//! Invariant: an operator is named as approver only if the audit log has that operator's own row.
//! The `approval` column cannot tell, because it holds either an approver's name or the typed text.

use super::approval::is_second_operator;
use domain_core::audit::AuditRow;
use domain_core::permission::Permission;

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

impl Approval {
    /// The approval of the action in `row`, if it had one. `approving_rows` are the approvals of
    /// jobs, newest first.
    pub(super) fn of(row: &AuditRow, approving_rows: &[AuditRow]) -> Option<Self> {
        let approver = latest_approver(row, approving_rows);
        let approved_by =
            approver.filter(|name| is_second_operator(&row.entry.operator, Some(name)));
        let typed_reference = row.entry.approval.as_deref().filter(|text| Some(*text) != approver);
        if approved_by.is_none() && typed_reference.is_none() {
            return None;
        }

        Some(Self {
            number: row.number,
            approved_by: approved_by.map(str::to_owned),
            unverified_reference: typed_reference.map(str::to_owned),
        })
    }
}

/// The id of the job that `row` may belong to.
pub(super) fn job_of(row: &AuditRow) -> Option<&str> {
    let entry = &row.entry;
    // `act` is the action's name. Those that start a job, such as `apply_bulk`, have it as subject.
    let starts_job = entry.act.starts_with("apply_");
    if starts_job {
        return Some(&entry.subject);
    }

    // The row of a bulk action's item has the job's id as its command id. A payload read is the
    // only other action that can have the same command id.
    let reads_payload = entry.permission.as_deref() == Some(Permission::Payload.as_str());
    let may_be_item = entry.approval.is_some() && !reads_payload;
    entry.command.as_deref().filter(|_| may_be_item)
}

/// The operator who last approved the job of `row` before that row was written.
fn latest_approver<'a>(row: &AuditRow, approving_rows: &'a [AuditRow]) -> Option<&'a str> {
    let job = job_of(row)?;
    let latest = approving_rows
        .iter()
        .find(|approving| approving.number < row.number && approving.entry.subject == job)?;
    Some(&latest.entry.operator)
}
