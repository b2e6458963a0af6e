//! Recognises the records of erased events. The rule is `is_erased_record` in
//! `R__07_history_erasure_consumers.sql`.

use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{Consumer, Record};

/// An envelope's header is shorter than this, so the rest of a value need not be sent.
const HEADER_BYTES: usize = 4_096;

/// Whether each record is of an erased event, in the order given.
pub(super) async fn erased(
    tx: Tx,
    consumer: &Consumer,
    records: &[Record],
) -> Result<Vec<bool>, Fault> {
    let check = "SELECT ARRAY(SELECT countersign.is_erased($1, topic, partition, record_offset, event_id, value) \
                                FROM unnest($2::text[], $3::integer[], $4::bigint[], $5::text[], $6::bytea[]) \
                                     WITH ORDINALITY AS given (topic, partition, record_offset, event_id, value, place) \
                               ORDER BY place) AS erased";

    let each = || records.iter();
    let heads = each().map(|record| &record.value[..record.value.len().min(HEADER_BYTES)]);
    let check = sqlx::query(check)
        .bind(consumer.id.as_str())
        .bind(Vec::from_iter(each().map(|record| &*record.topic)))
        .bind(Vec::from_iter(each().map(|record| record.partition)))
        .bind(Vec::from_iter(each().map(|record| record.offset)))
        .bind(Vec::from_iter(each().map(|record| record.headers.id.as_deref())))
        .bind(Vec::from_iter(heads));
    tx.fetch_and_commit(check).await?.scalar()
}
