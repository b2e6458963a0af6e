//! Searching the audit log.

use super::{AuditFilter, OperatorView};
use crate::store::StoreError;
use domain_core::audit::AuditRow;
use domain_core::instant::DatabaseInstant;

/// Selects a page of events, ordered by position, or of audit rows, ordered by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRequest {
    /// The position or number after which the page starts; `None` for the first page.
    pub cursor: Option<i64>,
    /// Whether to read backwards.
    pub newest_first: bool,
    /// The maximum page size.
    pub limit: u32,
}

/// A filter on the audit log. An absent field matches every row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditCriteria {
    /// One of these subjects.
    pub subjects: Option<Vec<String>>,
    /// The operator.
    pub operator: Option<String>,
    /// One of these actions.
    pub actions: Option<Vec<String>>,
    /// The incident or change ticket.
    pub reference: Option<String>,
    /// At or after this time.
    pub since: Option<DatabaseInstant>,
    /// Before this time.
    pub until: Option<DatabaseInstant>,
}

impl AuditCriteria {
    /// Checks every criterion but the operator, which [`Self::scan`] leaves to the store.
    fn matches(&self, row: &AuditRow) -> bool {
        let among = |wanted: &Option<Vec<String>>, value| {
            wanted.as_ref().is_none_or(|values| values.contains(value))
        };
        among(&self.subjects, &row.entry.subject)
            && among(&self.actions, &row.entry.act)
            && (self.reference.is_none() || self.reference == row.entry.reference)
            && self.since.is_none_or(|since| row.acted_at >= since)
            && self.until.is_none_or(|until| row.acted_at < until)
    }

    /// Searches a store that can filter only by subject and operator.
    pub async fn scan<V: OperatorView + ?Sized>(
        &self,
        view: &V,
        page: PageRequest,
    ) -> Result<Vec<AuditRow>, StoreError> {
        const BATCH: u32 = 1_000;
        let filter = AuditFilter {
            subject: match self.subjects.as_deref() {
                Some([only]) => Some(only.clone()),
                _ => None,
            },
            operator: self.operator.clone(),
            newest_first: page.newest_first,
        };

        let mut found = Vec::new();
        let mut from = page.cursor;
        let limit = page.limit as usize;

        loop {
            let rows = view.audit(&filter, from, BATCH).await?;
            let is_last_batch = rows.len() < BATCH as usize;
            from = rows.last().map(|row| row.number);
            found.extend(rows.into_iter().filter(|row| self.matches(row)));
            if is_last_batch || found.len() >= limit {
                found.truncate(limit);
                return Ok(found);
            }
        }
    }
}
