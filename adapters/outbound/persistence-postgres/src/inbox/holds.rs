//! Stores records that a consumer cannot apply, and reads them back after an operator has released
//! them.

use crate::columns::Columns;
use crate::errors::Fault;
use crate::store::{Statement, Tx};
use application_core::inbox::ports::{Consumer, Headers, HoldOutcome, Record};
use application_core::operator::ports::rows::Decoded;
use domain_core::inbox::Trouble;
use std::sync::Arc;

/// The consumer whose records are stored.
pub(super) struct Owner<'i> {
    pub(super) consumer: &'i Consumer,
    /// The most records that one partition may store.
    pub(super) most_stored: i64,
    /// The database's epoch when the consumer resumed. A restart, failover or restore changes it,
    /// and storing then fails.
    pub(super) epoch: Option<String>,
}

/// The statement that stores a failed record, or one blocked behind it, unless the storage limit is
/// reached. With a `failure`, the record is *held*: it waits for an operator.
pub(super) fn store<'q>(
    owner: Owner<'q>,
    record: &'q Record,
    failure: Option<&'q Trouble>,
) -> Statement<'q> {
    let Headers { id, contract_id, payload_version, traceparent, tracestate } = &record.headers;
    sqlx::query(include_str!("sql/hold.sql"))
        .bind(owner.consumer.id.as_str())
        .bind(owner.consumer.effect_generation)
        .bind(&*record.topic)
        .bind(record.partition)
        .bind(record.offset)
        // The ordering key. Later records that share it wait behind this one.
        .bind(record.scope())
        .bind(record.key.as_deref())
        .bind(&record.value[..])
        .bind(id)
        .bind(contract_id)
        .bind(payload_version)
        .bind(traceparent)
        .bind(tracestate)
        .bind(failure.map(|failure| failure.class.as_str()))
        .bind(failure.map(|failure| failure.reason.as_str()))
        .bind(owner.most_stored)
        .bind(Record::sha256_of(&record.value).as_bytes().to_vec())
        .bind(Record::tenant_of(&record.value))
        .bind(owner.epoch)
        // This tells apart two records of another producer that have the same id and value.
        .bind(record.twin_hash())
        .bind(record.timestamp)
}

/// Holds a failed record, and commits.
pub(super) async fn hold(
    mut tx: Tx,
    owner: Owner<'_>,
    record: &Record,
    failure: &Trouble,
) -> Result<HoldOutcome, Fault> {
    let stored = tx.execute(store(owner, record, Some(failure))).await?;
    tx.commit().await?;
    Ok(if stored == 0 { HoldOutcome::Full } else { HoldOutcome::Stored })
}

/// The partition's stored records that may be applied now.
pub(super) async fn released(
    tx: Tx,
    owner: Owner<'_>,
    topic: &str,
    partition: i32,
) -> Result<Vec<Record>, Fault> {
    let released = sqlx::query(include_str!("sql/released.sql"))
        .bind(owner.consumer.id.as_str())
        .bind(owner.consumer.effect_generation)
        .bind(topic)
        .bind(partition);
    let rows = tx.fetch_and_commit(released).await?;
    let topic: Arc<str> = topic.into();
    rows.each(|row| record(&topic, row))
}

/// Decodes a row of `inbox_hold`.
pub(super) fn record(topic: &Arc<str>, row: Columns<'_>) -> Decoded<Record> {
    Ok(Record {
        topic: Arc::clone(topic),
        partition: row.get("partition")?,
        offset: row.get("record_offset")?,
        key: row.get("record_key")?,
        value: row.get("record_value")?,
        headers: Headers {
            id: row.get("event_id")?,
            contract_id: row.get("contract_id")?,
            payload_version: row.get("payload_version")?,
            traceparent: row.get("traceparent")?,
            tracestate: row.get("tracestate")?,
        },
        timestamp: None,
    })
}
