//! Writes the audit log. The database numbers the rows and chains their hashes.

use crate::PostgresStore;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::{AuditFilter, rows};
use application_core::store::StoreError;
use domain_core::audit::{AuditEntry, AuditRow};
use domain_core::identity::EventId;
use sqlx::QueryBuilder;

impl PostgresStore {
    /// Audits that a process has reloaded its secrets (`renew_secrets`), or runs with settings of
    /// this digest (`use_profile`). The relay's role is enough.
    ///
    /// # Errors
    /// [`StoreError::Refused`] for any other action.
    #[doc(hidden)]
    pub async fn audit_process(
        &self,
        worker: &str,
        action: &str,
        settings: Option<&str>,
    ) -> Result<(), StoreError> {
        let audit = "SELECT countersign.audit_process($1, $2, $3)";
        self.run_query(|| sqlx::query(audit).bind(worker).bind(action).bind(settings))
            .await
            .map(drop)
    }
}

/// Appends an entry. Call it as late as possible: it blocks other audit writers until the
/// transaction ends.
pub(crate) async fn write(tx: &mut Tx, entry: &AuditEntry) -> Result<()> {
    let audit = sqlx::query(include_str!("sql/audit.sql"))
        .bind(&entry.operator)
        .bind(&entry.permission)
        .bind(&entry.reason_code)
        .bind(&entry.reason)
        .bind(&entry.reference)
        .bind(&entry.approval)
        .bind(&entry.command)
        .bind(&entry.act)
        .bind(&entry.subject)
        .bind(&entry.details);
    tx.execute(audit).await?;
    Ok(())
}

/// A page of audit rows, after the row number `from` in the filter's direction.
pub(super) async fn read(
    tx: &mut Tx,
    filter: &AuditFilter,
    from: Option<i64>,
    limit: u32,
) -> Result<Vec<AuditRow>> {
    let (cursor_comparison, order, first_cursor) = if filter.newest_first {
        (" < ", " ORDER BY number DESC LIMIT ", i64::MAX)
    } else {
        (" > ", " ORDER BY number LIMIT ", 0)
    };

    let mut query = QueryBuilder::new(include_str!("sql/read_audit.sql"));
    // That file ends with `WHERE number`, which the comparison completes.
    query.push(cursor_comparison).push_bind(from.unwrap_or(first_cursor));
    if let Some(subject) = &filter.subject {
        query.push(" AND subject = ").push_bind(subject);
    }
    if let Some(operator) = &filter.operator {
        query.push(" AND operator = ").push_bind(operator);
    }

    query.push(order).push_bind(i64::from(limit));
    let found = tx.fetch(query.build()).await?;
    found.each(|row| rows::audit(row, "acted_micros"))
}

/// Audits the access and runs `read`, which returns the event's envelope.
/// Audits nothing if there is none. The entry comes first, because the database returns a payload
/// only to a transaction that has audited the access.
pub(super) async fn read_document(
    mut tx: Tx,
    read: &'static str,
    event_id: &EventId,
    entry: &AuditEntry,
) -> Result<Option<Vec<u8>>> {
    write(&mut tx, entry).await?;
    let read = sqlx::query(read).bind(event_id.as_str());
    let document: Option<Vec<u8>> = tx.scalar(read).await?;
    match document {
        Some(_) => tx.commit().await?,
        None => tx.rollback().await?,
    }
    Ok(document)
}
