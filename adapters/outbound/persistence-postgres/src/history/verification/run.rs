//! Stores the working state of a verification, which checks that delivered events are in their
//! topic. Their hashes go into a table, each record read removes its match, and the rest are
//! classified. Memory use is one page at a time.
//!
//! Invariant: every transaction first renews the lease, which locks the report and fences a run
//! that was replaced.

use crate::PostgresStore;
use crate::columns::{Columns, Rows};
use crate::errors::{Fault, Result};
use crate::history::cleanup_rules;
use crate::relay::formats::{FormatRow, load_layouts};
use crate::store::Statement;
use application_core::history::ports::verification::{
    ClaimedVerification, DeliveredEvent, ObservedRecord, OutboxRecord, RecordDigest, RunEnd,
    VerificationQueue, VerificationRun,
};
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::relay::ports::OutboxEvent;
use application_core::store::StoreError;
use domain_core::identity::CommandId;
use domain_core::instant::DatabaseInstant;
use domain_core::topic::TopicIdentity;
use domain_core::verification::{
    Absence, CleanupRule, TopicFacts, UnmatchedEvent, VerificationState,
};
use sqlx::FromRow as _;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// Longer than any wait for a broker between two transactions.
/// A run of `serve` also ends with its relay's lease.
const LEASE: Duration = Duration::from_secs(90);
/// The limit for one page. Only the report's row is locked meanwhile.
const PAGE_DEADLINE: Duration = Duration::from_secs(60);

/// The working table stores only this much of each SHA-256 hash.
const CONTENT_HASH_BYTES: usize = 16;
const KEY_HASH_BYTES: usize = 8;

/// One attempt at the verification `report`.
/// `number` identifies the attempt, and fences it after a takeover.
struct Run {
    store: PostgresStore,
    report: String,
    number: i64,
    /// The last position that `next_delivered` has passed.
    delivered_to: i64,
    /// The last position that `next_unmatched` has returned.
    unmatched_to: i64,
    /// If only recent events are verified, the Unix milliseconds from which records are expected.
    recent_from: Option<i64>,
}

#[async_trait::async_trait]
impl VerificationQueue for PostgresStore {
    async fn claim(
        &self,
        id: Option<&CommandId>,
    ) -> Result<Option<ClaimedVerification>, StoreError> {
        self.claim_verification(id, None, &AtomicI64::default()).await
    }
}

impl PostgresStore {
    /// Claims a verification for the process named `worker`, and stores the run's number in
    /// `number`.
    pub(crate) async fn claim_verification(
        &self,
        id: Option<&CommandId>,
        worker: Option<&str>,
        number: &AtomicI64,
    ) -> Result<Option<ClaimedVerification>, StoreError> {
        let claimed = self.run(async |tx| {
            let claim = sqlx::query(include_str!("claim.sql"))
                .bind(id.map(|id| id.as_str()))
                .bind(LEASE.as_secs_f64())
                .bind(worker);

            tx.fetch_and_commit(claim).await?.first(|row| {
                let run = Run {
                    store: self.clone(),
                    report: row.get("report_id")?,
                    number: row.get("run")?,
                    delivered_to: row.get("start_after")?,
                    unmatched_to: 0,
                    recent_from: row.get("recent_from")?,
                };
                Ok((run, row.get("topic")?, row.get("attempts").map(i32::unsigned_abs)?))
            })
        });

        let Some((run, topic, attempt)) = claimed.await? else {
            return Ok(None);
        };

        number.store(run.number, Ordering::Relaxed);
        run.discard().await?;
        let run = Box::new(run);
        Ok(Some(ClaimedVerification { topic, attempt, run }))
    }
}

#[async_trait::async_trait]
impl VerificationRun for Run {
    async fn next_delivered(&mut self) -> Result<Option<Vec<DeliveredEvent>>, StoreError> {
        let page = || {
            sqlx::query(include_str!("delivered.sql")).bind(&self.report).bind(self.delivered_to)
        };
        let (_, page) = self.renew_and_run(page).await?;
        let Some(last) = page.iter().next_back() else {
            return Ok(None);
        };

        self.delivered_to = last.get("position")?;
        let events = self.store.run(async |mut tx| {
            load_layouts(&mut tx, self.store.encoders, &page.0).await?;
            tx.commit().await?;
            page.iter().filter_map(|row| delivered(row).transpose()).collect()
        });
        events.await.map(Some)
    }

    async fn expect(&mut self, events: &[(i64, RecordDigest)]) -> Result<(), StoreError> {
        let insert = || {
            (self.query(include_str!("expect.sql")))
                .bind(column(events, |(position, _)| *position))
                .bind(column(events, |(_, digest)| content_hash(digest)))
                .bind(column(events, |(_, digest)| key_hash(digest)))
                .bind(column(events, |(_, digest)| digest.tombstone))
                .bind(column(events, |(_, digest)| digest.timestamp))
        };
        self.renew_and_run(insert).await.map(drop)
    }

    /// Finds each expected event's latest acknowledgement, by paging through the batches in time.
    async fn locate(&mut self) -> Result<(), StoreError> {
        let since = "SELECT coalesce((extract(epoch FROM since - interval '1 minute') * 1000000)::bigint, 0) AS since, \
                            (extract(epoch FROM countersign.batch_scan_end(clock_timestamp())) * 1000000)::bigint AS until \
                       FROM countersign.outbox_verification WHERE report_id = $1 AND run = $2";
        let (_, range) = self.renew_and_run(|| self.query(since)).await?;

        let mut after: Option<i64> = range.first(|row| row.get("since"))?;
        let until: Option<i64> = range.first(|row| row.get("until"))?;
        while after.is_some() {
            let page = || self.query(include_str!("locate.sql")).bind(after).bind(until);
            let (_, page) = self.renew_and_run(page).await?;
            after = page.first(|row| row.get("last"))?.flatten();
        }
        Ok(())
    }

    async fn observe(
        &mut self,
        records: &[ObservedRecord],
        compacted: bool,
    ) -> Result<(), StoreError> {
        let remove = || {
            (self.query(include_str!("match.sql")))
                .bind(column(records, |item| content_hash(&item.digest)))
                .bind(column(records, |item| item.event_id.as_ref().map(|id| id.as_str())))
        };
        self.renew_and_run(remove).await?;

        // In a compacted topic, a later record of the same key explains a missing one.
        if compacted {
            let supersede = || {
                (self.query(include_str!("supersede.sql")))
                    .bind(column(records, |item| key_hash(&item.digest)))
                    .bind(column(records, |item| item.partition))
                    .bind(column(records, |item| item.offset))
                    .bind(column(records, |item| item.digest.timestamp))
                    .bind(column(records, |item| item.event_id.as_ref().map(|id| id.as_str())))
            };
            self.renew_and_run(supersede).await?;
        }
        Ok(())
    }

    async fn next_unmatched(
        &mut self,
    ) -> Result<(DatabaseInstant, Vec<UnmatchedEvent>), StoreError> {
        let page = || self.query(include_str!("unmatched.sql")).bind(self.unmatched_to);
        let (now, page) = self.renew_and_run(page).await?;
        let events = page.each(unmatched)?;
        self.unmatched_to = events.last().map_or(self.unmatched_to, |last| last.position);
        Ok((now, events))
    }

    async fn record(&mut self, absences: &[(i64, Absence)]) -> Result<(), StoreError> {
        let record = || {
            (self.query(include_str!("record.sql")))
                .bind(column(absences, |(position, _)| *position))
                .bind(column(absences, |(_, absence)| absence.as_str()))
        };
        self.renew_and_run(record).await.map(drop)
    }

    async fn record_unknown(&mut self, positions: &[i64]) -> Result<(), StoreError> {
        let remove = || sqlx::query(include_str!("unknown.sql")).bind(self.number).bind(positions);
        self.renew_and_run(remove).await.map(drop)
    }

    async fn cleanup_rules(
        &mut self,
        facts: Option<&TopicFacts>,
        filled: &[i32],
    ) -> Result<Vec<CleanupRule>, StoreError> {
        if let Some(facts) = facts {
            self.renew_and_run(|| cleanup_rules::record_verified(&self.report, facts, filled))
                .await?;
        }
        let (_, rules) = self.renew_and_run(|| cleanup_rules::select(&self.report)).await?;
        Ok(rules.each(cleanup_rules::decode)?)
    }

    fn recent_from(&self) -> Option<i64> {
        self.recent_from
    }

    async fn has_unmatched(&mut self) -> Result<bool, StoreError> {
        let any = "SELECT FROM countersign.outbox_verification_expected WHERE run = $1 LIMIT 1";
        let (_, rows) = self.renew_and_run(|| sqlx::query(any).bind(self.number)).await?;
        Ok(!rows.is_empty())
    }

    async fn record_unexplained(
        &mut self,
        records: &[OutboxRecord],
        fingerprints: &[Option<String>],
    ) -> Result<(), StoreError> {
        let record = || {
            sqlx::query(
                "SELECT countersign.record_unexplained_contents($1, $2, $3, $4, $5, $6, $7)",
            )
            .bind(&self.report)
            .bind(column(records, |item| item.destination.as_str()))
            .bind(column(records, |item| item.event_id.as_str()))
            .bind(column(records, |item| item.partition))
            .bind(column(records, |item| item.offset))
            .bind(column(records, |item| item.timestamp))
            .bind(fingerprints)
        };
        self.renew_and_run(record).await.map(drop)
    }

    async fn end(&mut self, end: RunEnd<'_>) -> Result<(), StoreError> {
        let (state, error, topic_exists) = match end {
            RunEnd::Done { topic_exists } => (VerificationState::Done, None, topic_exists),
            RunEnd::Retry(error) => (VerificationState::Running, Some(error), true),
            RunEnd::Failed(error) => (VerificationState::Failed, Some(error), true),
        };

        let end = || {
            (self.query(include_str!("end.sql")))
                .bind(state.as_str())
                .bind(error)
                .bind(topic_exists)
        };
        self.renew_and_run(end).await?;
        self.discard().await
    }
}

impl Run {
    /// A statement whose first parameters are the report and the run.
    fn query(&self, sql: &'static str) -> Statement<'_> {
        sqlx::query(sql).bind(&self.report).bind(self.number)
    }

    /// Renews the lease and runs one statement.
    /// Returns the database's time and the statement's rows.
    async fn renew_and_run<'q>(
        &self,
        statement: impl Fn() -> Statement<'q> + Sync,
    ) -> Result<(DatabaseInstant, Rows), StoreError> {
        let renew = "UPDATE countersign.outbox_verification SET lease_until = clock_timestamp() + $3 * interval '1 second' \
                      WHERE report_id = $1 AND run = $2 \
                  RETURNING (extract(epoch FROM clock_timestamp()) * 1000000)::bigint AS now";

        self.store
            .run_for(PAGE_DEADLINE, async |mut tx| {
                let renewed = tx.fetch(self.query(renew).bind(LEASE.as_secs_f64())).await?;
                let Some(now) = renewed.first(|row| row.instant("now"))? else {
                    tx.rollback().await?;
                    let cause = "another process has taken over the verification";
                    return Err(Fault::Unavailable(cause.to_owned()));
                };
                Ok((now, tx.fetch_and_commit(statement()).await?))
            })
            .await
    }

    /// Deletes the working rows that failed and interrupted runs have left.
    async fn discard(&self) -> Result<(), StoreError> {
        loop {
            let deleted = self.store.run_for(PAGE_DEADLINE, async |tx| {
                let rows = tx.fetch_and_commit(self.query(include_str!("discard.sql"))).await?;
                rows.first(|row| row.get("deleted"))
            });
            if deleted.await? != Some(true) {
                return Ok(());
            }
        }
    }
}

fn column<'a, T, V>(items: &'a [T], value: impl Fn(&'a T) -> V) -> Vec<V> {
    items.iter().map(value).collect()
}

fn content_hash(digest: &RecordDigest) -> &[u8] {
    &digest.content.as_bytes()[..CONTENT_HASH_BYTES]
}

fn key_hash(digest: &RecordDigest) -> Option<&[u8]> {
    digest.key.as_ref().map(|key| &key.as_bytes()[..KEY_HASH_BYTES])
}

/// Decodes a row of `delivered.sql`, which also returns events that this run does not verify.
fn delivered(row: Columns<'_>) -> Result<Option<DeliveredEvent>, Fault> {
    let wanted: bool = row.get("wanted")?;
    if !wanted {
        return Ok(None);
    }

    Ok(Some(DeliveredEvent {
        event: OutboxEvent {
            position: row.get("position")?,
            event_id: row.get("event_id")?,
            key: row.get("partition_key_text")?,
            envelope: row.get("envelope")?,
            envelope_sha256: row.get("envelope_sha256")?,
            traceparent: row.get("traceparent")?,
            tracestate: row.get("tracestate")?,
        },
        format: FormatRow::from_row(row.0)?.decode()?,
    }))
}

fn unmatched(row: Columns<'_>) -> Decoded<UnmatchedEvent> {
    let topic: Option<String> = row.get("topic")?;
    let identity =
        TopicIdentity { cluster_id: row.get("cluster_id")?, topic_id: row.get("topic_id")? };

    Ok(UnmatchedEvent {
        position: row.get("position")?,
        delivered_to: topic.map(|topic| (topic, identity)),
        partition: row.get("partition")?,
        offset: row.offset("record_offset")?,
        timestamp: row.get("timestamp")?,
        id_found: row.get("id_found")?,
        superseded: row.get("superseded")?,
        tombstone_timestamp: row.get("tombstone_timestamp")?,
    })
}
