//! Stores the state of the Debezium connectors that Countersign manages, and creates and drops
//! their slots. After a gap, unconfirmed events are resent.
//!
//! Invariant: a slot is created only for a connector that has never had one, because a replacement
//! would skip WAL.

use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::Result;
use crate::operator::audit;
use crate::store::Tx;
use application_core::debezium::ports::cdc::{
    CdcStore, Connector, ExpectedConfig, Gap, NewConnector, Policy, Slot, Survey,
};
use application_core::history::ports::topic_reader::Offsets;
use application_core::history::reconcile::{Comparison, ExpectedEvents, Resent, Sighting};
use application_core::operator::ports::rows::Decoded;
use application_core::operator::ports::{ActionContext, InvalidData};
use application_core::store::StoreError;
use async_trait::async_trait;
use domain_core::cdc::{ConnectorRole, GapCause, Lsn};
use domain_core::instant::DatabaseInstant;
use serde_json::json;
use sqlx::query;
use std::time::Duration;

/// Unconfirmed events are counted up to this number.
const COUNT_LIMIT: i64 = 100_000;
/// Events that one transaction resends. It locks every lane (a partition's queue).
const RESEND_BATCH: i32 = 500;
/// The deadline of a statement that waits for open transactions.
const WRITER_WAIT: Duration = Duration::from_secs(60);

/// The events that one connector must publish.
struct UnconfirmedEvents {
    store: PostgresStore,
    connector: i32,
    name: String,
}

impl PostgresStore {
    /// Runs a statement with a connector's id that may wait for open transactions.
    async fn cdc_step(&self, sql: &'static str, connector: &Connector) -> Result<(), StoreError> {
        let step = |tx: Tx| tx.fetch_and_commit(query(sql).bind(connector.id));
        self.run_for(WRITER_WAIT, step).await.map(drop)
    }
}

#[async_trait]
impl CdcStore for PostgresStore {
    /// Reads what is needed to plan a connector: its name, routes, and the reasons against it.
    async fn survey(
        &self,
        prefix: &str,
        role: ConnectorRole,
        policy: Policy,
    ) -> Result<Survey, StoreError> {
        let statement = || {
            query(include_str!("sql/cdc_survey.sql"))
                .bind(prefix)
                .bind(role.as_str())
                .bind(policy.allow_ordered)
                .bind(policy.allow_unvalidated)
        };
        let rows = self.run_query(statement).await?;
        let row = rows.row()?;
        let destinations: Vec<String> = row.get("destinations")?;
        let topics: Vec<String> = row.get("topics")?;

        Ok(Survey {
            name: row.get("name")?,
            publication: row.get("publication")?,
            logical: row.get("logical")?,
            wal_bounded: row.get("wal_bounded")?,
            other_slots: row.get("other_slots")?,
            routes: destinations.into_iter().zip(topics).collect(),
            blockers: row.get("blockers")?,
        })
    }

    async fn connector(&self, role: ConnectorRole) -> Result<Option<Connector>, StoreError> {
        let statement =
            || query(include_str!("sql/cdc_connector.sql")).bind(role.as_str()).bind(COUNT_LIMIT);
        let rows = self.run_query(statement).await?;
        Ok(rows.each(|row| connector(row, role))?.pop())
    }

    async fn current_lsn(&self) -> Result<Lsn, StoreError> {
        let statement = || query("SELECT pg_current_wal_insert_lsn()::text");
        Ok(lsn(self.run_query(statement).await?.scalar()?)?)
    }

    async fn register(&self, new: &NewConnector) -> Result<(), StoreError> {
        let topics = new.topics.iter().map(|(topic, destination, offsets)| {
            json!({"topic": topic, "destination": destination, "offsets": offsets})
        });
        let topics = topics.collect::<serde_json::Value>().to_string();

        self.run_query(|| {
            query(
                "SELECT countersign.cdc_register($1, $2, $3::text::jsonb, $4, $5, $6::text::jsonb)",
            )
            .bind(&new.name)
            .bind(new.role.as_str())
            .bind(json!(new.config).to_string())
            .bind(new.policy.allow_ordered)
            .bind(new.policy.allow_unvalidated)
            .bind(&topics)
        })
        .await
        .map(drop)
    }

    async fn create_slot(&self, connector: &Connector) -> Result<(), StoreError> {
        let missing = "SELECT name FROM countersign.outbox_cdc_connector c \
                        WHERE id = $1 AND start_lsn IS NULL AND NOT retiring \
                          AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = c.name)";
        let missing = self.run_query(|| query(missing).bind(connector.id)).await?;
        for name in &missing.scalars::<String>()? {
            // A statement of its own: a transaction that has written cannot create a slot, and one
            // that scans a table meanwhile can fail with "buffer is not owned by resource owner".
            let create = "SELECT FROM pg_create_logical_replication_slot($1::name, 'pgoutput')";
            let create = |tx: Tx| tx.fetch_and_commit(query(create).bind(name));
            let created = self.run_for(WRITER_WAIT, create).await;
            created.map_err(explain_replication)?;
        }
        self.cdc_step("SELECT countersign.cdc_record_slot($1)", connector).await
    }

    async fn reconfigure(
        &self,
        connector: &Connector,
        config: &ExpectedConfig,
        policy: Policy,
    ) -> Result<(), StoreError> {
        self.run_query(|| {
            query("SELECT countersign.cdc_reconfigure($1, $2::text::jsonb, $3, $4)")
                .bind(connector.id)
                .bind(json!(config).to_string())
                .bind(policy.allow_ordered)
                .bind(policy.allow_unvalidated)
        })
        .await
        .map(drop)
    }

    /// Records a connector's progress. `connect` is Kafka Connect's offset and `slot` the slot's
    /// position; the WAL up to the lower one is covered.
    async fn checkpoint(
        &self,
        connector: &Connector,
        connect: Lsn,
        slot: Lsn,
    ) -> Result<(), StoreError> {
        self.run_query(|| {
            query("SELECT countersign.cdc_checkpoint($1, $2::text::pg_lsn, $3::text::pg_lsn)")
                .bind(connector.id)
                .bind(connect.to_string())
                .bind(slot.to_string())
        })
        .await
        .map(drop)
    }

    async fn report_gap(&self, connector: &Connector, cause: GapCause) -> Result<(), StoreError> {
        let report = "SELECT countersign.cdc_report_gap($1, $2)";
        self.run_query(|| query(report).bind(connector.id).bind(cause.as_str())).await.map(drop)
    }

    /// Ends the monitoring of a connector and removes its triggers, before its slot is dropped.
    async fn begin_retirement(&self, connector: &Connector) -> Result<(), StoreError> {
        self.cdc_step("SELECT countersign.cdc_begin_retirement($1)", connector).await
    }

    async fn finish_retirement(&self, connector: &Connector) -> Result<(), StoreError> {
        let drop = "SELECT pg_drop_replication_slot(s.slot_name) FROM countersign.outbox_cdc_connector c \
                      JOIN pg_replication_slots s ON s.slot_name = c.name AND s.database = current_database() \
                     WHERE c.id = $1 AND c.retiring";
        self.cdc_step(drop, connector).await.map_err(explain_replication)?;
        self.cdc_step("SELECT countersign.cdc_finish_retirement($1)", connector).await
    }

    fn pending(&self, connector: &Connector) -> Box<dyn ExpectedEvents> {
        Box::new(UnconfirmedEvents {
            store: self.clone(),
            connector: connector.id,
            name: connector.name.clone(),
        })
    }
}

#[async_trait]
impl ExpectedEvents for UnconfirmedEvents {
    /// The connector's topics, each with the offsets at which the last read ended. With `rewind`,
    /// the offsets are from before the oldest unconfirmed event instead.
    async fn topics(&self, rewind: bool) -> Result<Vec<(String, Offsets)>, StoreError> {
        let statement =
            || query(include_str!("sql/cdc_topics.sql")).bind(self.connector).bind(rewind);
        Ok(self.store.run_query(statement).await?.each(|row| {
            let offsets = serde_json::from_str(row.get("offsets")?);
            Ok((row.get("topic")?, offsets.map_err(|_| invalid("offsets"))?))
        })?)
    }

    /// Confirms the events that were seen in a topic, and saves the offsets to read `next`.
    async fn mark_found(
        &self,
        topic: &str,
        sightings: &[Sighting],
        next: &Offsets,
    ) -> Result<(), StoreError> {
        let ids: Vec<_> = sightings.iter().map(|sighting| sighting.event_id.as_str()).collect();
        let keys: Vec<_> = sightings.iter().map(|sighting| sighting.key.as_deref()).collect();
        let hashes: Vec<&[u8]> =
            sightings.iter().map(|sighting| &sighting.value_sha256.as_bytes()[..]).collect();
        let statement = || {
            query("SELECT countersign.cdc_confirm($1, $2, $3, $4, $5, $6::text::jsonb)")
                .bind(self.connector)
                .bind(topic)
                .bind(&ids)
                .bind(&keys)
                .bind(&hashes)
                .bind(json!(next).to_string())
        };
        self.store.run_query(statement).await.map(drop)
    }

    /// Hands one batch of unconfirmed events to the relay, the outbox's own publisher. An approval
    /// also allows events that are too old for consumers to recognize as duplicates.
    async fn resend_missing(&self, context: &ActionContext) -> Result<Resent, StoreError> {
        let resend = async |mut tx: Tx| {
            let backfill = query("SELECT taken, resent FROM countersign.cdc_backfill($1, $2, $3)")
                .bind(self.connector)
                .bind(RESEND_BATCH)
                .bind(context.approval.is_some());

            let rows = tx.fetch(backfill).await?;
            let row = rows.row()?;
            // Of the events that were taken, only those that were still stored could be resent.
            let taken = count(row, "taken")?;
            let resent = count(row, "resent")?;
            let batch = Resent {
                resent,
                lost: taken - resent,
                finished: taken < u64::from(RESEND_BATCH.unsigned_abs()),
            };

            let details = json!({"resent": resent, "lost": batch.lost, "finished": batch.finished});
            audit::write(&mut tx, &context.entry("cdc_backfill", &self.name, &details)).await?;
            tx.commit().await?;
            Ok(batch)
        };
        self.store.run(resend).await
    }
}

/// Decodes a row of `cdc_connector.sql`. `gap_cause` is null without a gap, and `slot_active`
/// without a slot.
fn connector(row: Columns<'_>, role: ConnectorRole) -> Decoded<Connector> {
    let optional_lsn = |column| row.get::<Option<&str>>(column)?.map(lsn).transpose();
    let age = |column| -> Decoded<Duration> {
        let seconds = row.get::<Option<f64>>(column)?;
        Ok(Duration::try_from_secs_f64(seconds.unwrap_or_default()).unwrap_or_default())
    };

    let gap = |cause| -> Decoded<Gap> {
        Ok(Gap {
            cause: GapCause::from_name(cause).ok_or_else(|| invalid("gap_cause"))?,
            detected_at: DatabaseInstant::from_epoch_micros(row.get("gap_detected_at")?),
            resolved: row.get("gap_resolved")?,
        })
    };

    let slot = |active| -> Decoded<Slot> {
        Ok(Slot {
            active,
            lost: row.get::<Option<bool>>("slot_lost")? == Some(true),
            confirmed_lsn: optional_lsn("slot_lsn")?,
            retained_bytes: count(row, "retained_bytes")?,
        })
    };

    Ok(Connector {
        id: row.get("id")?,
        name: row.get("name")?,
        role,
        config: serde_json::from_str(row.get("config")?).map_err(|_| invalid("config"))?,
        epoch: row.get("epoch")?,
        active: row.get("active")?,
        retiring: row.get("retiring")?,
        start_lsn: optional_lsn("start_lsn")?,
        server_changed: row.get("server_changed")?,
        gap: row.get::<Option<&str>>("gap_cause")?.map(gap).transpose()?,
        slot: row.get::<Option<bool>>("slot_active")?.map(slot).transpose()?,
        drift: row.get("drift")?,
        comparison: Comparison {
            matched: count(row, "matched")?,
            mismatched: count(row, "mismatched")?,
            missing: count(row, "missing")?,
        },
        unconfirmed: Option::zip(row.get("oldest")?, row.get("newest")?),
        overdue: row.get("overdue")?,
        lag: age("lag")?,
        offset_age: age("offset_age")?,
    })
}

fn count(row: Columns<'_>, column: &str) -> Decoded<u64> {
    Ok(u64::try_from(row.get::<i64>(column)?).unwrap_or_default())
}

fn lsn(text: &str) -> Decoded<Lsn> {
    text.parse().map_err(|_| invalid("lsn"))
}

fn invalid(column: &str) -> InvalidData {
    InvalidData(format!("column {column} of a CDC connector has an unexpected value"))
}

/// Replaces the advice for a missing privilege, which the store reports as `unready`. No role can
/// grant access to slots, so the usual advice does not apply.
fn explain_replication(error: StoreError) -> StoreError {
    match error {
        StoreError::Refused { unready: true, .. } => StoreError::Refused {
            what: "creating and dropping replication slots needs a database user with the \
                   REPLICATION attribute; pass one with --database"
                .to_owned(),
            unready: true,
        },
        other => other,
    }
}
