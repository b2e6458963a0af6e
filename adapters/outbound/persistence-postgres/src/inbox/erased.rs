//! Recognises the records of erased events. The rule is `is_erased_record` in
//! `R__07_history_erasure_consumers.sql`.
//!
//! An erased event was deleted from the outbox on request, but its record may still be in Kafka,
//! and must not be applied. A cheap query by id and offset first finds the *suspects*, and only
//! those are sent to the database with their values to be confirmed.

use crate::errors::Result;
use crate::store::Tx;
use application_core::inbox::ports::{Consumer, Received, Record};

/// An envelope's header is shorter than this, so the rest of a value need not be sent.
const HEADER_BYTES: usize = 4_096;

/// A record with its event id, if it has one.
pub(super) type Identified<'a> = (&'a Record, Option<&'a str>);

/// Whether each record is of an erased event, in the order given.
pub(super) async fn erased(
    tx: &mut Tx,
    consumer: &Consumer,
    records: &[Identified<'_>],
) -> Result<Vec<bool>> {
    let suspects = sqlx::query("SELECT countersign.erasure_suspects($1, $2, $3)")
        .bind(Vec::from_iter(records.iter().map(|(_, id)| *id)))
        .bind(Vec::from_iter(records.iter().map(|(record, _)| record.partition)))
        .bind(Vec::from_iter(records.iter().map(|(record, _)| record.offset)));
    // The function returns array positions, which start at 1.
    let places: Vec<i64> = tx.scalar(suspects).await?;
    let indexes = Vec::from_iter(places.iter().filter_map(|place| usize::try_from(place - 1).ok()));

    let suspects = Vec::from_iter(indexes.iter().map(|index| records[*index]));
    let mut erased = vec![false; records.len()];
    for (index, is_erased) in indexes.into_iter().zip(confirm(tx, consumer, &suspects).await?) {
        erased[index] = is_erased;
    }
    Ok(erased)
}

/// Those of the events that are erased. The caller's own statement has named them as suspects.
pub(super) async fn among<'e>(
    tx: &mut Tx,
    consumer: &Consumer,
    suspects: Vec<&'e Received>,
) -> Result<Vec<&'e Received>> {
    let records = suspects.iter().map(|event| (&event.record, Some(event.event_id.as_str())));
    let erased = confirm(tx, consumer, &Vec::from_iter(records)).await?;
    Ok(suspects
        .into_iter()
        .zip(erased)
        .filter_map(|(event, is_erased)| is_erased.then_some(event))
        .collect())
}

/// Applies the full rule, and returns whether each record is of an erased event.
async fn confirm(
    tx: &mut Tx,
    consumer: &Consumer,
    records: &[Identified<'_>],
) -> Result<Vec<bool>> {
    if records.is_empty() {
        return Ok(Vec::new());
    }

    let check = "SELECT ARRAY(SELECT countersign.is_erased($1, topic, partition, record_offset, event_id, value) \
                                FROM unnest($2::text[], $3::integer[], $4::bigint[], $5::text[], $6::bytea[]) \
                                     WITH ORDINALITY AS given (topic, partition, record_offset, event_id, value, place) \
                               ORDER BY place) AS erased";

    let each = || records.iter().map(|(record, _)| *record);
    let heads = each().map(|record| &record.value[..record.value.len().min(HEADER_BYTES)]);
    let check = sqlx::query(check)
        .bind(consumer.id.as_str())
        .bind(Vec::from_iter(each().map(|record| &*record.topic)))
        .bind(Vec::from_iter(each().map(|record| record.partition)))
        .bind(Vec::from_iter(each().map(|record| record.offset)))
        .bind(Vec::from_iter(records.iter().map(|(_, id)| *id)))
        .bind(Vec::from_iter(heads));
    tx.scalar(check).await
}
