//! Filters, counts and pages the held and retrying records of consumers.

use crate::columns::Columns;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::operator::ports::records::{
    RecordCursor, RecordPage, RecordSearch, VersionedRetry,
};
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::operator::ports::{Hold, PendingRetry, rows};

const PAGE: &str =
    concat!(include_str!("sql/matching_records.sql"), include_str!("sql/record_page.sql"));
const COUNTS: &str =
    concat!(include_str!("sql/matching_records.sql"), include_str!("sql/record_counts.sql"));

pub(super) async fn held(tx: Tx, search: &RecordSearch) -> Result<RecordPage<Hold>> {
    page(tx, search, Listed::Held, |row| rows::hold(row)).await
}

pub(super) async fn retrying(tx: Tx, search: &RecordSearch) -> Result<RecordPage<VersionedRetry>> {
    page(tx, search, Listed::Retrying, |row| Ok((pending_retry(row)?, row.get("row_version")?)))
        .await
}

pub(super) fn pending_retry(row: Columns<'_>) -> Decoded<PendingRetry> {
    Ok(PendingRetry {
        record: rows::held_record(row)?,
        event_id: row.get("event_id")?,
        attempts: row.get("attempts").map(i32::unsigned_abs)?,
        retry_at: row.instant("retry_micros")?,
    })
}

/// Which stored records a page lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    Held,
    Retrying,
}

async fn page<T>(
    mut tx: Tx,
    search: &RecordSearch,
    listed: Listed,
    decode: fn(Columns<'_>) -> Decoded<T>,
) -> Result<RecordPage<T>> {
    let matching = |sql: &'static str| {
        sqlx::query(sql)
            .bind(listed == Listed::Held)
            .bind(&search.subscription)
            .bind(&search.contract)
            .bind(&search.failure)
            .bind(search.record.as_ref().map(ToString::to_string))
    };
    let counts = tx.fetch(matching(COUNTS)).await?.json()?;

    // One row beyond the page shows that another page exists.
    let read = matching(PAGE)
        .bind(search.after.since)
        .bind(search.after.serial)
        .bind(i64::from(search.limit) + 1);
    let found = tx.fetch_and_commit(read).await?;
    let mut page = RecordPage::default();
    let limit = search.limit as usize;
    page.counts = serde_json::from_value(counts)
        .map_err(|error| Fault::Refused(format!("cannot decode the counts: {error}")))?;

    // The last listed record becomes the cursor. `came` is its arrival number, which breaks ties.
    for row in found.iter().take(limit) {
        page.records.push(decode(row)?);
        if found.0.len() > limit {
            page.next = Some(RecordCursor { since: row.get("since")?, serial: row.get("came")? });
        }
    }
    Ok(page)
}
