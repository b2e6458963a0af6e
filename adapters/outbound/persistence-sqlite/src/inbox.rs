//! A consumer's inbox in SQLite, which applies each event once. Events are applied in batches, and
//! the handler runs in the batch's transaction.
//!
//! `inbox_consumption` has an *inbox row* for each applied event. `inbox_hold` stores a *held*
//! record, whose `trouble` is its failure class, and the later records of its ordering key
//! (`scope`). An operator's retry marks the held record as `released`. Both tables are keyed by the
//! consumer and its *effect generation*, which changes when events are to be applied again.
//!
//! Invariant: an event's inbox row is inserted before its effect, and both are committed together.

use crate::SqliteStore;
use crate::columns::Statement;
use crate::errors::Fault;
use crate::store::commit;
use application_core::inbox::HANDLER_TIMEOUT;
use application_core::inbox::pending_holds::{HOLDING, PendingHolds};
use application_core::inbox::ports::Decisions;
use application_core::inbox::ports::FailedAttempt;
use application_core::inbox::ports::call_handler;
use application_core::inbox::ports::{
    ApplyError, AttemptInfo, Consumer, DeadLetter, Handler, Headers, HoldOutcome, Inbox, Later,
    Received, Record,
};
use application_core::store::StoreError;
use domain_core::inbox::{Answer, Trouble, TroubleClass};
use sqlx::sqlite::SqliteRow;
use sqlx::{
    AssertSqlSafe, Connection as _, Executor as _, Row as _, SqlSafeStr, Sqlite, Transaction,
};
use std::sync::{Arc, Once};
use std::time::Duration;

type Tx = Transaction<'static, Sqlite>;

const THIS_KEY: &str = "consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND scope = $4";
const THIS_RECORD: &str = "consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 AND record_offset = $5";

const ROLLED_BACK: &str = "the handler rolled its transaction back. Its later writes may have committed, and a retry would repeat them";

/// One consumer's inbox in a SQLite file.
pub struct SqliteInbox {
    store: SqliteStore,
    consumer: Consumer,
    handler: Handler<Tx>,
    max_stored: i64,
    handler_timeout: Duration,
    /// Events whose handler rolled back, and that the next `apply` holds instead of applying.
    pending_holds: PendingHolds,
    commit_warning: Once,
}

impl SqliteStore {
    /// Creates a consumer's inbox, which stores at most `max_stored` held or blocked records per
    /// partition.
    pub fn inbox(&self, consumer: Consumer, handler: Handler<Tx>, max_stored: u32) -> SqliteInbox {
        SqliteInbox {
            store: self.clone(),
            consumer,
            handler,
            max_stored: i64::from(max_stored),
            handler_timeout: HANDLER_TIMEOUT,
            pending_holds: PendingHolds::default(),
            commit_warning: Once::new(),
        }
    }
}

impl SqliteInbox {
    /// Sets the handler's time limit.
    #[must_use]
    pub fn with_handler_timeout(mut self, timeout: Duration) -> Self {
        self.handler_timeout = timeout;
        self
    }

    /// Binds the consumer as `$1` and `$2`.
    fn query(&self, sql: impl SqlSafeStr) -> Statement<'_> {
        sqlx::query(sql).bind(self.consumer.id.as_str()).bind(self.consumer.effect_generation)
    }

    /// Binds the parameters of [`THIS_RECORD`].
    fn record_query(&self, sql: String, record: &Record) -> Statement<'_> {
        self.query(AssertSqlSafe(sql))
            .bind(&*record.topic)
            .bind(record.partition)
            .bind(record.offset)
    }

    /// Calls the handler. Returns `None` if it rolled the transaction back, and its event is to be
    /// held. A commit is harmless, because no later event has an inbox row yet.
    async fn handle(&self, mut tx: Tx, event: &Arc<Received>) -> Result<Option<Tx>, ApplyError> {
        let failed = |reason| ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, reason));
        // The savepoint is gone afterwards if the handler has ended the transaction.
        tx.execute("SAVEPOINT countersign_guard").await.map_err(store_error)?;
        let limit = self.handler_timeout;
        let handled = tokio::time::timeout(limit, call_handler(&self.handler, tx, event))
            .await
            .map_err(|_| failed(format!("the handler timed out after {limit:?}")))?;

        let mut tx = handled.map_err(|error| {
            Later::find(&*error).map_or_else(|| failed(error.to_string()), ApplyError::Later)
        })?;
        if tx.execute("RELEASE countersign_guard").await.is_ok() {
            return Ok(Some(tx));
        }

        if tx.is_in_transaction() {
            // This fails if the handler has begun a new transaction. Otherwise it makes sqlx's
            // transaction depth correct again.
            drop(tx.execute("BEGIN").await);

            // The inbox row has survived only if the handler committed.
            if self.applied_hash(&mut tx, event).await?.is_some() {
                self.commit_warning.call_once(|| {
                    tracing::warn!(
                        subscription = %self.consumer,
                        "a handler commits its own transaction, so its later writes are lost if it \
                         fails; leave the commit to the inbox"
                    );
                });
                return Ok(Some(tx));
            }
        }

        tracing::error!(
            subscription = %self.consumer,
            event_id = event.event_id.as_str(),
            reason = ROLLED_BACK,
            "{HOLDING}"
        );
        self.pending_holds.add(event, ROLLED_BACK);
        Ok(None)
    }

    /// The hash in the event's inbox row, if it has one.
    async fn applied_hash(
        &self,
        tx: &mut Tx,
        event: &Received,
    ) -> Result<Option<Vec<u8>>, ApplyError> {
        let applied = "SELECT envelope_sha256 FROM inbox_consumption \
                       WHERE consumer_id = $1 AND effect_generation = $2 AND tenant_scope = $3 AND event_id = $4";
        sqlx::query_scalar(applied)
            .bind(self.consumer.id.as_str())
            .bind(self.consumer.effect_generation)
            .bind(event.tenant_scope())
            .bind(event.event_id.as_str())
            .fetch_optional(&mut **tx)
            .await
            .map_err(store_error)
    }

    /// Applies an event, skips it as a duplicate, or stores it behind a held record of its key.
    /// Returns `None` if the handler rolled the transaction back.
    async fn apply_one(
        &self,
        mut tx: Tx,
        event: &Arc<Received>,
    ) -> Result<Option<(Tx, Answer)>, ApplyError> {
        let record = &event.record;
        self.vacate_offset(&mut tx, record).await.map_err(store_error)?;

        // The key's oldest stored record: its partition, its offset, and whether it is still held.
        let first = format!(
            "SELECT partition, record_offset, trouble IS NOT NULL AND NOT released FROM inbox_hold WHERE {THIS_KEY} \
             ORDER BY rowid LIMIT 1"
        );
        let first: Option<(i32, i64, bool)> = sqlx::query_as(AssertSqlSafe(first))
            .bind(self.consumer.id.as_str())
            .bind(self.consumer.effect_generation)
            .bind(&*record.topic)
            .bind(record.scope())
            .fetch_optional(&mut *tx)
            .await
            .map_err(store_error)?;
        let is_next_stored = first.is_some_and(|(partition, offset, is_held)| {
            (partition, offset) == (record.partition, record.offset) && !is_held
        });

        if first.is_some() && !is_next_stored {
            let stored = self.store_record(record, None).execute(&mut *tx).await;
            return match stored.map_err(store_error)?.rows_affected() {
                0 => Err(ApplyError::Full),
                _ => Ok(Some((tx, Answer::Stored))),
            };
        }

        let insert = "INSERT INTO inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256) \
                    VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING";
        let inserted = self
            .query(insert)
            .bind(event.tenant_scope())
            .bind(event.event_id.as_str())
            .bind(&event.envelope_sha256[..])
            .execute(&mut *tx)
            .await
            .map_err(store_error)?;

        let answer = if inserted.rows_affected() == 1 {
            if let Some(at) = record.timestamp {
                self.check_purge_horizon(&mut tx, at).await?;
            }
            match self.handle(tx, event).await? {
                Some(returned) => tx = returned,
                None => return Ok(None),
            }
            Answer::Applied
        } else {
            let applied = self.applied_hash(&mut tx, event).await?;
            if applied.as_deref() != Some(&event.envelope_sha256) {
                let reason = "an event with the same id but different content was already applied";
                let failure = Trouble::new(TroubleClass::IdentityCollision, reason);
                return Err(ApplyError::Failed(failure));
            }
            Answer::Duplicate
        };

        if is_next_stored {
            let done = format!("DELETE FROM inbox_hold WHERE {THIS_RECORD}");
            let done = self.record_query(done, record);
            done.execute(&mut *tx).await.map_err(store_error)?;
        }
        Ok(Some((tx, answer)))
    }

    /// Moves a different stored record away from this record's offset, which a recreated topic may
    /// have reused. It gets a negative offset and keeps its order.
    async fn vacate_offset(&self, tx: &mut Tx, record: &Record) -> sqlx::Result<()> {
        let rekey = format!(
            "UPDATE inbox_hold SET record_offset = -rowid WHERE {THIS_RECORD} AND record_value <> $6"
        );
        let rekey = self.record_query(rekey, record).bind(&record.value[..]);
        rekey.execute(&mut **tx).await.map(drop)
    }

    /// Fails if the record predates the *purge horizon*, the time before which inbox rows may have
    /// been deleted. `timestamp` is in milliseconds, and the stored horizon in microseconds.
    async fn check_purge_horizon(&self, tx: &mut Tx, timestamp: i64) -> Result<(), ApplyError> {
        let horizon = "SELECT before / 1000 FROM inbox_forgotten WHERE consumer_id = $1 AND effect_generation = $2";
        let horizon: Option<i64> = sqlx::query_scalar(horizon)
            .bind(self.consumer.id.as_str())
            .bind(self.consumer.effect_generation)
            .fetch_optional(&mut **tx)
            .await
            .map_err(store_error)?;
        if horizon.is_none_or(|horizon| timestamp > horizon) {
            return Ok(());
        }

        let reason = "the record is older than the inbox's retention, so it may have been applied";
        Err(ApplyError::Failed(Trouble::new(TroubleClass::Forgotten, reason)))
    }

    /// The statement that stores a failed or blocked record, if there is room.
    fn store_record<'q>(
        &'q self,
        record: &'q Record,
        failure: Option<&'q Trouble>,
    ) -> Statement<'q> {
        let store = format!(
            "INSERT INTO inbox_hold (consumer_id, effect_generation, topic, partition, record_offset, scope, record_key, \
                record_value, event_id, contract_id, payload_version, traceparent, tracestate, trouble, reason) \
             SELECT $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15 \
              WHERE (SELECT count(*) FROM inbox_hold WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 \
                        AND partition = $4) < $16 \
                 OR EXISTS (SELECT 1 FROM inbox_hold WHERE {THIS_RECORD}) \
             ON CONFLICT DO UPDATE SET trouble = coalesce(excluded.trouble, trouble), \
                reason = coalesce(excluded.reason, reason), \
                released = released AND excluded.trouble IS NULL, row_version = row_version + (excluded.trouble IS NOT NULL)"
        );

        let headers = &record.headers;
        self.record_query(store, record)
            .bind(record.scope())
            .bind(record.key.as_deref())
            .bind(&record.value[..])
            .bind(&headers.id)
            .bind(&headers.contract_id)
            .bind(&headers.payload_version)
            .bind(&headers.traceparent)
            .bind(&headers.tracestate)
            .bind(failure.map(|failure| failure.class.as_str()))
            .bind(failure.map(|failure| failure.reason.as_str()))
            .bind(self.max_stored)
    }
}

fn store_error(error: sqlx::Error) -> ApplyError {
    ApplyError::Store(Fault::from(error).into())
}

#[async_trait::async_trait]
impl Inbox for SqliteInbox {
    async fn apply(&self, events: &[Arc<Received>]) -> Result<Vec<Answer>, ApplyError> {
        // An event whose handler rolled back ends the batch, and is held once it comes first.
        let Some(events) = self.pending_holds.screen(self, events).await? else {
            return Ok(vec![Answer::Stored]);
        };

        let mut tx = self.store.begin().await.map_err(StoreError::from)?;
        let mut answers = Vec::with_capacity(events.len());
        for event in events {
            let Some((returned, answer)) = self.apply_one(tx, event).await? else {
                // The handler has rolled the batch back, so start again.
                return self.apply(events).await;
            };
            tx = returned;
            answers.push(answer);
        }

        match commit(tx).await.map_err(StoreError::from) {
            Ok(()) => Ok(answers),
            // A deferred constraint that fails at commit is the handler's failure.
            Err(StoreError::Refused { what, .. }) => {
                Err(ApplyError::Failed(Trouble::new(TroubleClass::HandlerFailed, what)))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn hold(&self, record: &Record, failure: &Trouble) -> Result<HoldOutcome, StoreError> {
        let mut tx = self.store.begin().await?;
        self.vacate_offset(&mut tx, record).await.map_err(Fault::from)?;
        let stored = self.store_record(record, Some(failure)).execute(&mut *tx);
        let stored = stored.await.map_err(Fault::from)?.rows_affected();
        commit(tx).await?;
        Ok(if stored == 0 { HoldOutcome::Full } else { HoldOutcome::Stored })
    }

    async fn released(&self, topic: &str, partition: i32) -> Result<Vec<Record>, StoreError> {
        // The records with no held one at or before them in their key. The keys take turns.
        let released = "SELECT * FROM inbox_hold h \
             WHERE consumer_id = $1 AND effect_generation = $2 AND topic = $3 AND partition = $4 \
               AND NOT EXISTS (SELECT 1 FROM inbox_hold t WHERE t.consumer_id = $1 AND t.effect_generation = $2 \
                    AND t.topic = $3 AND t.scope = h.scope AND t.trouble IS NOT NULL AND NOT t.released \
                    AND t.rowid <= h.rowid) \
             ORDER BY row_number() OVER (PARTITION BY scope ORDER BY rowid), rowid LIMIT 200";

        let rows = self
            .query(released)
            .bind(topic)
            .bind(partition)
            .fetch_all(self.store.reads())
            .await
            .map_err(Fault::from)?;

        let topic: Arc<str> = topic.into();
        let record = |row: &SqliteRow| {
            Ok(Record {
                topic: Arc::clone(&topic),
                partition,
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
        };
        let records: Result<Vec<_>, sqlx::Error> = rows.iter().map(record).collect();
        Ok(records.map_err(Fault::from)?)
    }

    async fn forget(&self, older_than: Duration, limit: u32) -> Result<u64, StoreError> {
        let forget = "DELETE FROM inbox_consumption WHERE rowid IN (SELECT rowid FROM inbox_consumption \
             WHERE consumer_id = $1 AND effect_generation = $2 AND applied_at < (SELECT now FROM outbox_clock) - $3 LIMIT $4)";
        let save_horizon = "INSERT INTO inbox_forgotten SELECT $1, $2, now - $3 FROM outbox_clock WHERE $4 > 0 \
                    ON CONFLICT DO UPDATE SET before = max(before, excluded.before)";

        let mut tx = self.store.begin().await?;
        let age_micros = i64::try_from(older_than.as_micros()).unwrap_or(i64::MAX);
        let forget = self.query(forget).bind(age_micros).bind(i64::from(limit));
        let purged = forget.execute(&mut *tx).await.map_err(Fault::from)?.rows_affected();

        // The purge horizon moves only if rows were deleted.
        let save_horizon = self
            .query(save_horizon)
            .bind(age_micros)
            .bind(i64::try_from(purged).unwrap_or(i64::MAX));
        save_horizon.execute(&mut *tx).await.map_err(Fault::from)?;

        commit(tx).await?;
        Ok(purged)
    }

    async fn attempt(
        &self,
        event: &Arc<Received>,
        _: AttemptInfo,
    ) -> Result<Answer, FailedAttempt> {
        Ok(self.apply(std::slice::from_ref(event)).await?[0])
    }

    // This store records no dead letters or erasures, so the remaining methods have nothing to do.

    async fn dead_lettered(&self, _: &Record, _: &DeadLetter) -> Result<(), StoreError> {
        Ok(())
    }

    async fn decisions(&self, _topic: &str, _partition: i32) -> Result<Decisions, StoreError> {
        Ok(Decisions::default())
    }

    async fn erased(&self, records: &[Record]) -> Result<Vec<bool>, StoreError> {
        Ok(vec![false; records.len()])
    }
}
