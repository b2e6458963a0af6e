//! Marks a database for use by `countersign dev`, which may then replace published contract
//! versions. Because `dev` publishes to logs in the database, it must not take over events that are
//! meant for Kafka.
//!
//! Invariant: a database is marked only while it has no events, no append is in flight and no relay
//! is running.

use crate::PostgresStore;
use crate::errors::Fault;
use crate::migrate::MigrationProgress::{self, Notice};
use crate::relay::catalog::{PUBLISH_CONTRACT, with_contract};
use crate::store::Tx;
use application_core::relay::ports::PublishedContract;
use application_core::store::StoreError;
use application_core::wire::Formats;
use sqlx::AssertSqlSafe;

impl PostgresStore {
    /// Whether the database is marked as a development database.
    /// Works on any version of the schema.
    pub async fn is_development(&self) -> Result<bool, StoreError> {
        self.run(async |mut tx| {
            let marked = is_marked(&mut tx).await?;
            tx.commit().await?;
            Ok(marked)
        })
        .await
    }

    /// Migrates the database and marks it as a development database. Requires the schema's owner.
    ///
    /// # Errors
    /// [`StoreError::Refused`], before anything is migrated, if the database is unmarked and in
    /// use.
    pub async fn migrate_for_development(
        &self,
        mut report: impl FnMut(MigrationProgress) + Send,
    ) -> Result<(), StoreError> {
        if let Some(reason) = self.platform().await?.unsupported {
            return Err(Fault::Unready(reason).into());
        }
        if self.is_development().await? {
            return self.migrate_schema(report).await;
        }

        // Check first, so that a database in use is not even migrated.
        self.run(async |mut tx| {
            require_unused(&mut tx).await?;
            tx.commit().await
        })
        .await?;

        self.migrate_schema(&mut report).await?;
        // All that can remain is the import of layout 1, the tables of the first prototype.
        if !self.is_migrated().await? {
            return Err(in_use("has a layout 1 outbox").into());
        }

        // Check again while appends are blocked, because one may have committed since.
        self.run(async |mut tx| {
            tx.simple("SELECT countersign.hold_appends()").await?;
            require_unused(&mut tx).await?;
            tx.simple(
                "INSERT INTO countersign.outbox_development DEFAULT VALUES ON CONFLICT DO NOTHING",
            )
            .await?;
            tx.commit().await
        })
        .await?;
        report(Notice("marked the database as a development database".to_owned()));
        Ok(())
    }

    /// The name of a running `countersign serve` process that sends this outbox to a broker, and
    /// from which `dev` would take events. Requires the schema's owner.
    #[doc(hidden)]
    pub async fn broker_relay(&self) -> Result<Option<String>, StoreError> {
        let find = || sqlx::query(include_str!("broker_relay.sql"));
        Ok(self.run_query(find).await?.optional_scalar()?)
    }

    /// Records that `dev` has published the events up to an outbox position to its logs, so that a
    /// later `serve` does not report them as missing from a topic. It does nothing unless the
    /// database is marked, because `journal_end()` is null there.
    #[doc(hidden)]
    pub async fn mark_journaled(&self, position: i64) -> Result<(), StoreError> {
        let mark = "UPDATE countersign.outbox_reconciliation SET start_position = $1 + 1 WHERE countersign.journal_end() IS NOT NULL AND start_position <= $1";
        self.run_query(|| sqlx::query(mark).bind(position)).await.map(drop)
    }

    /// Publishes contracts in one transaction, replacing published versions that differ.
    /// Requires the schema's owner.
    ///
    /// # Errors
    /// [`StoreError::Refused`] unless the database is marked as a development database.
    pub async fn replace_contracts(
        &self,
        contracts: &[PublishedContract],
        formats: &Formats,
    ) -> Result<(), StoreError> {
        self.run(async |mut tx| {
            if !is_marked(&mut tx).await? {
                return Err(Fault::Refused(
                    "the database is no longer marked as a development database; \
                     restart `countersign dev`"
                        .to_owned(),
                ));
            }

            // This trigger rejects any change or deletion of a published contract.
            tx.simple("ALTER TABLE countersign.outbox_contract DISABLE TRIGGER only_grows").await?;
            for contract in contracts {
                let delete_if_changed = "DELETE FROM countersign.outbox_contract \
                               WHERE contract_id = $1 AND payload_version = $2 \
                    AND (destination, aggregate_type, ordered, requeue_horizon, \
                    sensitivity, schema, event_type, tombstone) \
                        IS DISTINCT FROM ($3, $4, $5, $6 * interval '1 second', $7, $8, \
                        $9, $10)";
                tx.execute(with_contract(delete_if_changed, contract, formats)).await?;
                tx.execute(with_contract(PUBLISH_CONTRACT, contract, formats)).await?;
            }

            tx.simple("ALTER TABLE countersign.outbox_contract ENABLE TRIGGER only_grows").await?;
            tx.commit().await
        })
        .await
    }
}

pub(crate) async fn is_marked(tx: &mut Tx) -> Result<bool, Fault> {
    has_row(tx, "outbox_development", "true").await
}

async fn require_unused(tx: &mut Tx) -> Result<(), Fault> {
    if has_row(tx, "outbox_event", "true").await? {
        return Err(in_use("already has events in its outbox"));
    }
    if has_row(tx, "outbox_worker", "lease_until > clock_timestamp()").await? {
        return Err(in_use("has a running relay"));
    }
    Ok(())
}

fn in_use(reason: &str) -> Fault {
    Fault::Refused(format!(
        "this database {reason} and is not marked as a development database, so its events may be meant for Kafka; \
         give `countersign dev` a database with an unused outbox, or run `countersign serve`"
    ))
}

/// Whether a table has a row that meets the SQL condition. False if the table does not exist.
async fn has_row(tx: &mut Tx, table: &str, condition: &str) -> Result<bool, Fault> {
    for query in [
        format!("SELECT WHERE to_regclass('countersign.{table}') IS NOT NULL"),
        format!("SELECT FROM countersign.{table} WHERE {condition} LIMIT 1"),
    ] {
        if !tx.exists(sqlx::query(AssertSqlSafe(query))).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
