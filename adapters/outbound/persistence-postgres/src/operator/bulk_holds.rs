//! Selects the *held* records, which a consumer has failed to apply, for a bulk retry or skip.
//! Approval, pacing and progress are in `bulk.rs`.
//!
//! Invariant: only previewed records are touched, and only in their previewed version.

use super::bulk;
use crate::columns::Columns;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::Decoded;
use application_core::operator::ports::{Applied, BulkItem, HoldSelection, Refusal, ResumeRequest};
use domain_core::delivery::Disposition;
use domain_core::identity::CommandId;
use domain_core::inbox::Resume;
use serde_json::{Value, json};

/// Saves the matching records, or only those `listed`, as the bulk action's items, and adds the
/// counts to `outcome`.
pub(super) async fn select(
    tx: &mut Tx,
    id: &CommandId,
    selection: &HoldSelection,
    listed: Option<&[String]>,
    mut outcome: Value,
) -> Result<Applied> {
    // An operator who is limited to some destinations or tenants sees only the bulk actions whose
    // filter names those at the top level. This filter names none, so it is hidden from them.
    let filter = json!({ "records": selection.filter() });
    let create = sqlx::query(bulk::CREATE)
        .bind(id.as_str())
        .bind(selection.disposition().as_str())
        .bind(filter.to_string())
        .bind(i64::from(selection.canary))
        .bind(i64::from(selection.rate));
    if tx.execute(create).await? == 0 {
        // A concurrent request has this command id. The caller's duplicate check reports that.
        return Ok(Ok(None));
    }

    let mut wanted = selection.filter();
    if let Some(listed) = listed {
        wanted["listed"] = listed.into();
    }

    let select = sqlx::query(include_str!("sql/select_holds.sql"))
        .bind(id.as_str())
        .bind(wanted.to_string())
        // A released record may be about to succeed, so a bulk skip leaves it alone.
        .bind(selection.how == Resume::Retry);
    let counts = tx.fetch(select).await?;
    outcome["bulkId"] = id.as_str().into();
    // The preview counts the records, their ordering keys, and the other records of those keys.
    for column in ["matched", "scopes", "waiting"] {
        outcome[column] = counts.row()?.get::<i64>(column)?.into();
    }
    Ok(if outcome["matched"] == 0 { Err(Refusal::NotHeld) } else { Ok(Some(outcome)) })
}

/// Decodes a row of `next_holds.sql` as an item with its position in the bulk action. A record that
/// is no longer stored has no offset.
pub(super) fn item(row: Columns<'_>, disposition: Disposition) -> Decoded<(i64, BulkItem)> {
    let offset: Option<i64> = row.get("record_offset")?;
    let item = match offset {
        None => BulkItem::Deleted,
        Some(_) => BulkItem::HeldRecord(ResumeRequest {
            record: rows::held_record(row)?,
            row_version: row.get("row_version")?,
            how: match disposition {
                Disposition::Skip => Resume::Skip,
                _ => Resume::Retry,
            },
        }),
    };
    Ok((row.get("position")?, item))
}
