//! Decodes the SQL stores' rows for commands, bulk actions, held records and the audit log.
//!
//! Some columns have older names: `scopes` counts aggregates, `waiting` counts the events parked
//! behind failed ones, `trouble` is a failure class, and `act` is an action's name. An audit row's
//! `seal` is the hash that chains it to the previous row.

use super::{Decoded, Row, unknown};
use crate::inbox::ports::Consumer;
use crate::operator::ports::{
    BulkItem, BulkStatus, DispositionRequest, Filter, HeldRecord, Hold, PreviewCounts, RunningBulk,
    StoredBulk,
};
use domain_core::audit::{AuditEntry, AuditRow};
use domain_core::bulk::{BulkState, Pace};
use domain_core::command::{Receipt, Update, UpdateKind};
use domain_core::delivery::Disposition;
use domain_core::hashing::Sha256Digest;
use domain_core::inbox::{Trouble, TroubleClass};
use std::time::Duration;

/// The receipt for a command whose id was admitted before. `equal` says whether the stored command
/// is the same as the new one.
pub fn receipt<'r>(row: impl Row<'r>) -> Decoded<Receipt> {
    Ok(if row.get("equal")? { Receipt::Duplicate(row.get("sequence")?) } else { Receipt::Conflict })
}

/// An update of a session.
pub fn update<'r>(row: impl Row<'r>) -> Decoded<Update> {
    let name: Option<&str> = row.get("name")?;
    Ok(Update {
        sequence: row.get("sequence")?,
        command: row.id("command_id")?,
        kind: row.variant("kind", UpdateKind::from_name)?,
        name: name.map(str::parse).transpose()?,
        data: row.get("data")?,
        written_at: row.instant("written_at")?,
    })
}

/// An audit row. A malformed hash becomes one that fails verification, so that the rows around it
/// stay readable.
pub fn audit<'r>(row: impl Row<'r>, time_column: &str) -> Decoded<AuditRow> {
    let seal: &[u8] = row.get("seal")?;
    Ok(AuditRow {
        number: row.get("number")?,
        acted_at: row.instant(time_column)?,
        entry: AuditEntry {
            command: row.get("command_id")?,
            act: row.get("act")?,
            subject: row.get("subject")?,
            details: row.get("details")?,
            ..attribution(row)?
        },
        seal: Sha256Digest::from_slice(seal).unwrap_or_else(|_| Sha256Digest::of(seal)),
    })
}

/// The state and approval of a bulk action.
pub fn bulk<'r>(row: impl Row<'r>) -> Decoded<StoredBulk> {
    Ok(StoredBulk {
        state: row.variant("state", BulkState::from_name)?,
        disposition: row.variant("disposition", Disposition::from_name)?,
        approver: row.get("approver")?,
    })
}

/// The progress of a bulk action, with the events that it rejected.
pub fn bulk_status<'r, R: Row<'r>>(
    row: R,
    refusals: impl IntoIterator<Item = R>,
) -> Decoded<BulkStatus> {
    let refusals = refusals.into_iter().map(|row| Ok((row.id("event_id")?, row.get("refusal")?)));
    let bulk = bulk(row)?;
    let filter = row.text("filter")?;

    Ok(BulkStatus {
        id: row.id("bulk_id")?,
        state: bulk.state,
        disposition: bulk.disposition,
        // The filter can name tenants and aggregates, which stay out of errors.
        filter: Filter::from_facts(filter)
            .ok_or_else(|| unknown("outbox_bulk.filter", "(omitted)"))?,
        approver: bulk.approver,
        matched: row.count("matched")?,
        aggregates: row.count("scopes")?,
        waiting: row.count("waiting")?,
        applied: row.count("applied")?,
        conflicted: row.count("conflicted")?,
        failed: row.count("failed")?,
        refusals: refusals.collect::<Decoded<_>>()?,
    })
}

/// The counts in the preview of a bulk action.
pub fn bulk_counts<'r>(row: impl Row<'r>) -> Decoded<PreviewCounts> {
    Ok(PreviewCounts {
        matched: row.count("matched")?,
        aggregates: row.count("scopes")?,
        parked: row.count("waiting")?,
    })
}

/// A bulk action in progress. `of_holds` says that its items are held records, `canary` is the
/// number of items after which it pauses, and `done_to` is the last processed item's position.
pub fn running_bulk<'r>(row: impl Row<'r>) -> Decoded<RunningBulk> {
    Ok(RunningBulk {
        id: row.id("bulk_id")?,
        disposition: row.variant("disposition", Disposition::from_name)?,
        of_held_records: row.get("of_holds")?,
        pace: Pace {
            canary: row.count("canary")?,
            rate: row.count("rate")?,
            idle: Duration::from_micros(row.time_apart("idle")?),
        },
        done_to: row.get("done_to")?,
        audit: attribution(row)?,
    })
}

/// An event of a bulk action, with its position.
pub fn bulk_event<'r>(row: impl Row<'r>, disposition: Disposition) -> Decoded<(i64, BulkItem)> {
    let id: Option<&str> = row.get("event_id")?;
    let item = match id {
        None => BulkItem::Deleted,
        Some(id) => BulkItem::Event(DispositionRequest {
            event_id: id.parse()?,
            generation: row.get("delivery_generation")?,
            row_version: row.get("row_version")?,
            disposition,
            compensating_event: None,
        }),
    };
    Ok((row.get("position")?, item))
}

/// The key of a held record.
pub fn held_record<'r>(row: impl Row<'r>) -> Decoded<HeldRecord> {
    Ok(HeldRecord {
        consumer: Consumer {
            id: row.id("consumer_id")?,
            effect_generation: row.get("effect_generation")?,
        },
        topic: row.get("topic")?,
        partition: row.get("partition")?,
        offset: row.get("record_offset")?,
    })
}

/// A held record. It is `released` once an operator has asked for a retry, and `behind` counts the
/// later records of its key that it blocks.
pub fn hold<'r>(row: impl Row<'r>) -> Decoded<Hold> {
    let class = row.variant("trouble", TroubleClass::from_name)?;
    Ok(Hold {
        record: held_record(row)?,
        event_id: row.get("event_id")?,
        failure: Trouble::new(class, row.text("reason")?.to_owned()),
        released: row.get("released")?,
        since: row.instant("since")?,
        row_version: row.get("row_version")?,
        behind: row.count("behind")?,
    })
}

/// The part of an audit entry that says who acted and why.
fn attribution<'r>(row: impl Row<'r>) -> Decoded<AuditEntry> {
    Ok(AuditEntry {
        operator: row.get("operator")?,
        permission: row.get("permission")?,
        reason_code: row.get("reason_code")?,
        reason: row.get("reason")?,
        reference: row.get("reference")?,
        approval: row.get("approval")?,
        ..AuditEntry::default()
    })
}
