//! Saves each process's health findings, and reads the data for `countersign status`.
//! A *finding* is a problem to show to operators. See `R__10_status.sql`.

use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::Fault;
use crate::operator::view::texts;
use application_core::debezium::adopt::State;
use application_core::health::{Finding, SubscriptionHealth};
use application_core::jobs::inspect_adoptions;
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::status::Snapshot;
use application_core::status::ports::{
    AdoptedTable, Deployment, OwnEvents, Process, ReportedFinding, StatusStore,
};
use application_core::store::StoreError;
use domain_core::identity::{LogicalDestinationId, TenantScope};
use domain_core::instant::DatabaseInstant;
use std::time::Duration;

#[async_trait::async_trait]
impl StatusStore for PostgresStore {
    async fn report(
        &self,
        process: &Process,
        findings: &[ReportedFinding],
    ) -> Result<(), StoreError> {
        let json = serde_json::json!(findings).to_string();
        let ages: Vec<_> = findings.iter().map(|finding| finding.seconds.cast_signed()).collect();
        let report = "SELECT countersign.report_process($1, $2, $3, $4, $5::jsonb, $6)";
        let report = || {
            sqlx::query(report)
                .bind(&process.token.as_bytes()[..])
                .bind(&process.name)
                .bind(process.version)
                .bind(findings.iter().any(|finding| finding.stops_relay))
                .bind(&json)
                .bind(&ages)
        };
        self.run_query(report).await.map(drop)
    }

    async fn own_events(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Vec<OwnEvents>, StoreError> {
        let count = || {
            sqlx::query(include_str!("operator/sql/own_events.sql"))
                .bind(texts(destinations))
                .bind(texts(tenants))
                .bind(Snapshot::COUNTED.cast_signed())
        };
        Ok(self.run_query(count).await?.each(own_events)?)
    }

    async fn subscription_health(&self) -> Result<Vec<SubscriptionHealth>, StoreError> {
        let read = || sqlx::query("SELECT countersign.subscription_health()::text");
        let health = serde_json::from_str(self.run_query(read).await?.scalar()?);
        Ok(health.map_err(|error| {
            Fault::Refused(format!("cannot decode the subscriptions' health: {error}"))
        })?)
    }

    /// The finding for harmful changes to the store's tables, with the database's time.
    async fn changed_schema(&self) -> Result<Option<(Finding, DatabaseInstant)>, StoreError> {
        let Some(finding) = self.tables_finding().await? else {
            return Ok(None);
        };
        Ok(Some((finding, self.fitness().await?.clock)))
    }

    async fn deployment(&self) -> Result<Deployment, StoreError> {
        let read = "SELECT countersign.deployment_inventory()::text AS inventory";
        let rows = self.run_query(|| sqlx::query(read)).await?;
        let inventory = serde_json::from_str(rows.scalar()?).map_err(|error| {
            Fault::Refused(format!("cannot decode the list of relays: {error}"))
        })?;

        // An adopted table is an application's own outbox table, which the relay also publishes.
        let (tables, mut findings) = inspect_adoptions(self).await?;
        findings.extend(self.citus_finding().await?);
        let copy = self.reported_copy().await?;
        findings.extend(copy.map(|sign| Finding::database_copy(sign.to_string())));

        Ok(Deployment {
            inventory,
            depth: self.depth().await?,
            findings,
            adopted_tables: (tables.into_iter())
                .map(|status| AdoptedTable {
                    table: status.table,
                    state: match status.state {
                        State::Holding => "HOLDING",
                        State::Active => "ACTIVE",
                        State::Returning => "RETURNING",
                    }
                    .to_owned(),
                    queued: status.waiting,
                    quarantined: status.quarantined,
                })
                .collect(),
        })
    }
}

fn own_events(row: Columns<'_>) -> Decoded<OwnEvents> {
    Ok(OwnEvents {
        destination: row.id("destination")?,
        unresolved: row.count("unresolved")?,
        oldest: row.optional_instant("oldest")?,
        pending: row.count("pending")?,
        pending_for: Duration::from_secs(row.count("pending_seconds")?),
        missing: row.count("missing")?,
    })
}
