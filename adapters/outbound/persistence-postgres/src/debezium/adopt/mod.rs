//! Adopts an application's existing outbox table, so that the relay publishes its rows. This file
//! reads the table's definition, and samples its rows to find the topics that they are routed to.

mod handover;
mod polled;
mod queue;
mod replication;
mod update;

use crate::PostgresStore;
use crate::errors::{Fault, Result};
use application_core::debezium::adopt::{Route, Table, TableInspector};
use application_core::store::StoreError;
use sqlx::AssertSqlSafe;
use std::time::Duration;

/// How long the search for a table's topics may take.
const SCAN_DEADLINE: Duration = Duration::from_secs(120);

#[async_trait::async_trait]
impl TableInspector for PostgresStore {
    async fn describe(&self, table: &str) -> Result<Option<Table>, StoreError> {
        let describe = || sqlx::query(include_str!("describe.sql")).bind(table);
        let rows = self.statement(describe).await?;
        let table = rows.optional_scalar()?.map(serde_json::from_str);
        Ok(table.transpose().map_err(undecodable)?)
    }

    /// Applies Debezium's routing rule to the values of the routing column: one that matches the
    /// whole pattern is rewritten, and any other is the topic as it stands. To bound the cost, it
    /// samples a million rows and returns at most 1,000 topics.
    async fn routed_topics(&self, table: &Table, route: &Route) -> Result<Vec<String>, StoreError> {
        let column = route.field.column.replace('"', "\"\"");
        // The server quoted the table's name.
        let topics = format!(
            "SELECT DISTINCT CASE WHEN value ~ ('^(?:' || $1 || ')$') THEN regexp_replace(value, $1, $2) ELSE value END \
               FROM (SELECT DISTINCT \"{column}\"::text FROM (SELECT \"{column}\" FROM {} LIMIT 1000000) AS sample) AS seen (value) \
              WHERE value IS NOT NULL LIMIT 1000",
            table.name
        );

        self.run_for(SCAN_DEADLINE, async |mut tx| {
            tx.simple(DEFAULT_PLANS).await?;
            // An empty table would not show that the expression is invalid.
            tx.execute(sqlx::query("SELECT '' ~ $1").bind(&route.pattern)).await?;
            let topics = sqlx::query(AssertSqlSafe(topics.as_str()))
                .bind(&route.pattern)
                .bind(&route.replacement);
            tx.fetch_and_commit(topics).await?.scalars()
        })
        .await
    }
}

/// The store's planner settings suit lookups by key, not catalog queries and scans.
const DEFAULT_PLANS: &str = "SET LOCAL enable_seqscan = on; SET LOCAL enable_hashjoin = on; \
                             SET LOCAL enable_material = on";

/// The error for stored JSON about an adoption that this release cannot parse.
fn undecodable(error: serde_json::Error) -> Fault {
    Fault::Refused(format!(
        "an adoption's stored plan cannot be read ({error}); use the release that applied it"
    ))
}
