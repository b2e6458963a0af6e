//! Finds the tables and logical messages that a Debezium connector reads, and copies its
//! replication slot while the relay takes over from it.

use super::handover::CREATE_DEADLINE;
use super::undecodable;
use crate::PostgresStore;
use crate::store::Tx;
use application_core::debezium::adopt::{Coverage, Filter, Plan, Replication, Source, TableLists};
use application_core::store::StoreError;
use std::time::Duration;

/// How long the search for logical decoding messages may take.
const SAMPLE_DEADLINE: Duration = Duration::from_secs(20);

#[async_trait::async_trait]
impl Replication for PostgresStore {
    /// The tables that a connector with these filters reads through a publication.
    async fn coverage(
        &self,
        table: &str,
        publication: &str,
        schemas: &Filter,
        tables: &Filter,
    ) -> Result<Coverage, StoreError> {
        let coverage = || {
            sqlx::query(include_str!("coverage.sql"))
                .bind(table)
                .bind(publication)
                .bind(&schemas.include)
                .bind(&schemas.exclude)
                .bind(&tables.include)
                .bind(&tables.exclude)
        };
        let rows = self.statement(coverage).await?;
        Ok(serde_json::from_str(rows.scalar()?).map_err(undecodable)?)
    }

    /// Samples the prefixes of the logical decoding messages in the connector's slot.
    async fn message_prefixes(
        &self,
        source: &Source,
        prefixes: &Filter,
    ) -> Result<Vec<String>, StoreError> {
        self.run_for(SAMPLE_DEADLINE, async |mut tx| {
            // A slot has one reader at a time, so this reads a copy. The copy is temporary
            // (`true`), so the server drops it after an error.
            let copy = "SELECT slot_name::text FROM pg_copy_logical_replication_slot( \
                            $1::name, ('countersign_plan_' || pg_backend_pid())::name, true)";
            let copy: String = tx.scalar(sqlx::query(copy).bind(&source.slot)).await?;
            let messages = sqlx::query(include_str!("messages.sql"))
                .bind(&copy)
                .bind(&source.publication)
                .bind(&prefixes.include)
                .bind(&prefixes.exclude);

            let rows = tx.fetch(messages).await?;
            tx.execute(sqlx::query("SELECT pg_drop_replication_slot($1::name)").bind(&copy))
                .await?;
            tx.commit().await?;
            rows.scalars()
        })
        .await
    }

    /// The name under which the relay took a renamed table over, and its current name, given
    /// either.
    async fn renamed_table(&self, table: &str) -> Result<Option<(String, String)>, StoreError> {
        let renamed = || sqlx::query(include_str!("renamed.sql")).bind(table);
        Ok(self.statement(renamed).await?.optional()?)
    }

    /// Whether the slot should have PostgreSQL 17's failover option, but lacks it or is missing. It
    /// should if the connector is `configured` so, or if it had the option before the takeover.
    async fn lacks_failover(
        &self,
        table: &str,
        slot: &str,
        configured: bool,
    ) -> Result<bool, StoreError> {
        let lacks = "SELECT WHERE current_setting('server_version_num')::integer >= 170000 \
                        AND ($3 OR EXISTS (SELECT FROM countersign.outbox_adoption_source WHERE adoption = $1 AND failover)) \
                        AND NOT EXISTS (SELECT FROM pg_replication_slots s WHERE slot_name = $2 AND to_jsonb(s) -> 'failover' = 'true')";
        let lacks = || sqlx::query(lacks).bind(table).bind(slot).bind(configured);
        Ok(!self.statement(lacks).await?.is_empty())
    }

    async fn create_failover_slot(&self, name: &str) -> Result<(), StoreError> {
        let create = "SELECT FROM pg_create_logical_replication_slot($1::name, 'pgoutput', failover => true)";
        let create = |tx: Tx| tx.fetch_and_commit(sqlx::query(create).bind(name));
        self.run_for(CREATE_DEADLINE, create).await.map(drop)
    }

    async fn wal_end(&self) -> Result<u64, StoreError> {
        let end = || sqlx::query("SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint");
        let end: i64 = self.statement(end).await?.scalar()?;
        Ok(end.unsigned_abs())
    }

    async fn copy_name(&self, slot: &str) -> Result<String, StoreError> {
        let name = || sqlx::query("SELECT countersign.slot_copy_name($1)::text").bind(slot);
        Ok(self.statement(name).await?.scalar()?)
    }

    /// Makes a permanent copy of a slot, unless `from` is missing or `to` exists.
    async fn copy_slot(&self, from: &str, to: &str) -> Result<(), StoreError> {
        let copy = "SELECT pg_copy_logical_replication_slot(slot_name, $2::name, false) IS NULL FROM pg_replication_slots \
                     WHERE slot_name = $1 AND database = current_database() \
                       AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $2)";
        self.statement(|| sqlx::query(copy).bind(from).bind(to)).await.map(drop)
    }
}

impl PostgresStore {
    /// Saves what a handover removes with the connector: its table lists, and its slot's failover
    /// option.
    ///
    /// # Errors
    /// The store fails.
    #[doc(hidden)]
    pub async fn remember_source(
        &self,
        plan: &Plan,
        lists: Option<&TableLists>,
    ) -> Result<(), StoreError> {
        let Some(source) = &plan.source else {
            return Ok(());
        };

        // The column `failover` exists only from PostgreSQL 17, so it is read through `to_jsonb`.
        // RETURNING evaluates each regular expression in the lists. An invalid one therefore fails
        // here, instead of later in the query that reports the table's status.
        let save = "INSERT INTO countersign.outbox_adoption_source AS known (adoption, lists, failover) \
                    VALUES ($1, $2::jsonb, \
                        EXISTS (SELECT FROM pg_replication_slots s WHERE slot_name = $3 AND to_jsonb(s) -> 'failover' = 'true')) \
                    ON CONFLICT (adoption) DO UPDATE SET lists = coalesce(excluded.lists, known.lists), failover = known.failover OR excluded.failover \
                    RETURNING ARRAY(SELECT '' ~* (one #>> '{}') FROM jsonb_path_query(lists, '$.*.*') AS one)";
        let lists = lists.map(|lists| serde_json::json!(lists).to_string());
        self.statement(|| sqlx::query(save).bind(&plan.table).bind(&lists).bind(&source.slot))
            .await
            .map(drop)
    }
}
