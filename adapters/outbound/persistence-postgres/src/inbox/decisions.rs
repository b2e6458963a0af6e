//! Remembers dead letters, and tells a partition's new owner which records not to process again.
//! The rules are in `R__05_inbox_decisions.sql`.
//!
//! A *decision* says that the record at an offset was dead-lettered or skipped. Its *fingerprint*
//! tells that record from another one that has the same offset after a truncation.

use super::handle::PostgresInbox;
use crate::errors::Fault;
use crate::store::{Statement, Tx};
use application_core::inbox::ports::{Decisions, Fingerprint, Record};

/// The statement that remembers a dead-lettered record.
pub(super) fn remember(inbox: &PostgresInbox, record: &Record) -> Statement<'static> {
    let fingerprint = Fingerprint::of(record);
    inbox
        .record_query(
            "SELECT countersign.remember_decision($1, $2, $3, $4, $5, $6, $7, $8)",
            record,
        )
        .bind(fingerprint.value_sha256)
        .bind(fingerprint.key_sha256)
        .bind(fingerprint.event_id)
}

/// The decisions of one partition, by offset.
pub(super) async fn read(
    tx: Tx,
    inbox: &PostgresInbox,
    topic: &str,
    partition: i32,
) -> Result<Decisions, Fault> {
    let read = inbox.query(include_str!("sql/decisions.sql")).bind(topic).bind(partition);
    let records = tx.fetch_and_commit(read).await?.each(|row| {
        let fingerprint = Fingerprint::new(
            row.get("envelope_sha256")?,
            row.get("key_sha256")?,
            row.get("event_id")?,
        );
        Ok((row.get("record_offset")?, fingerprint))
    })?;
    Ok(Decisions::from_iter(records))
}
