//! Reads the envelopes of a bulk action's events, with an audit row for each.

use super::audit;
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::export::ExportPage;
use application_core::operator::ports::rows::Row as _;
use domain_core::audit::AuditEntry;
use domain_core::identity::{CommandId, EventId};

const PAGE_EVENTS: i64 = 200;
/// A page ends with the envelope that reaches this size.
const PAGE_BYTES: usize = 1 << 20;

/// The envelopes of the events after the position `after`. `entry` is the template of each event's
/// audit row.
pub(super) async fn page(
    mut tx: Tx,
    bulk: &CommandId,
    after: i64,
    entry: &AuditEntry,
) -> Result<ExportPage> {
    let items = "SELECT position, e.event_id FROM countersign.outbox_bulk_item i JOIN countersign.outbox_event e USING (position) \
                  WHERE i.bulk_id = $1 AND position > $2 ORDER BY position LIMIT $3";
    // One item beyond the page shows that another page exists.
    let items = sqlx::query(items).bind(bulk.as_str()).bind(after).bind(PAGE_EVENTS + 1);
    let items: Vec<(i64, EventId)> =
        tx.fetch(items).await?.each(|row| Ok((row.get("position")?, row.id("event_id")?)))?;

    let mut page = ExportPage::default();
    let mut bytes = 0;
    let mut last = after;
    for (number, (position, id)) in (0..).zip(items) {
        if number == PAGE_EVENTS || bytes >= PAGE_BYTES {
            page.next = Some(last);
            break;
        }

        last = position;
        let entry = AuditEntry { subject: id.to_string(), ..entry.clone() };
        // `document` returns an envelope only after its audit row has been written.
        audit::write(&mut tx, &entry).await?;
        let read = sqlx::query("SELECT countersign.document($1)").bind(id.as_str());
        if let Some(envelope) = tx.scalar::<Option<Vec<u8>>>(read).await? {
            bytes += envelope.len();
            page.events.push((id, envelope));
        }
    }

    tx.commit().await?;
    Ok(page)
}
