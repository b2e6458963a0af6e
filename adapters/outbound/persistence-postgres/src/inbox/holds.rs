//! Stores records that a consumer cannot apply, and reads them back after an operator has released them.

use super::handle::PostgresInbox;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::inbox::ports::{Headers, HoldOutcome, Record};
use domain_core::inbox::Trouble;
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{Postgres, Row as _};
use std::sync::Arc;

/// The statement that stores a failed record, or one blocked behind it, unless the storage limit is reached.
pub(super) fn store<'q>(
    inbox: &'q PostgresInbox,
    record: &'q Record,
    trouble: Option<&'q Trouble>,
) -> Query<'q, Postgres, PgArguments> {
    let Headers {
        id,
        contract_id,
        payload_version,
        traceparent,
        tracestate,
    } = &record.headers;
    sqlx::query(include_str!("sql/hold.sql"))
        .bind(inbox.consumer.id.as_str())
        .bind(inbox.consumer.effect_generation)
        .bind(&*record.topic)
        .bind(record.partition)
        .bind(record.offset)
        .bind(record.scope())
        .bind(record.key.as_deref())
        .bind(&record.value[..])
        .bind(id)
        .bind(contract_id)
        .bind(payload_version)
        .bind(traceparent)
        .bind(tracestate)
        .bind(trouble.map(|trouble| trouble.class.as_str()))
        .bind(trouble.map(|trouble| trouble.reason.as_str()))
        .bind(inbox.most_stored)
        .bind(Record::sha256_of(&record.value).as_bytes().to_vec())
        .bind(Record::tenant_of(&record.value))
        .bind(inbox.epoch())
        .bind(record.twin_hash())
}

pub(super) async fn hold(
    mut tx: Tx,
    inbox: &PostgresInbox,
    record: &Record,
    trouble: &Trouble,
) -> Result<HoldOutcome, Fault> {
    let stored = tx.change(store(inbox, record, Some(trouble))).await?;
    tx.commit().await?;
    Ok(if stored == 0 {
        HoldOutcome::Full
    } else {
        HoldOutcome::Stored
    })
}

pub(super) async fn released(
    mut tx: Tx,
    inbox: &PostgresInbox,
    topic: &str,
    partition: i32,
) -> Result<Vec<Record>, Fault> {
    let released = sqlx::query(include_str!("sql/released.sql"))
        .bind(inbox.consumer.id.as_str())
        .bind(inbox.consumer.effect_generation)
        .bind(topic)
        .bind(partition);
    let rows = tx.all(released).await?;
    tx.commit().await?;
    let topic: Arc<str> = topic.into();
    rows.iter().map(|row| record(&topic, row)).collect()
}

pub(super) fn record(topic: &Arc<str>, row: &PgRow) -> Result<Record, Fault> {
    Ok(Record {
        topic: Arc::clone(topic),
        partition: row.try_get("partition")?,
        offset: row.try_get("record_offset")?,
        key: row.try_get("record_key")?,
        value: row.try_get("record_value")?,
        headers: Headers {
            id: row.try_get("event_id")?,
            contract_id: row.try_get("contract_id")?,
            payload_version: row.try_get("payload_version")?,
            traceparent: row.try_get("traceparent")?,
            tracestate: row.try_get("tracestate")?,
        },
        timestamp: None,
    })
}
