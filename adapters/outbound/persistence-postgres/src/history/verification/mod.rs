//! Queues verifications, which compare delivered events with the records in their topic, and reads
//! their reports.

mod run;

use crate::PostgresStore;
use crate::columns::Columns;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::history::ports::verification::{
    Verification, VerificationItem, VerificationReports, VerificationRequest,
};
use application_core::operator::execute::Effect;
use application_core::operator::ports::rows::{Decoded, Row as _};
use application_core::operator::ports::{
    ActionContext, ActionOutcome, ControlTransaction as _, Refusal,
};
use application_core::store::StoreError;
use domain_core::identity::{CommandId, LogicalDestinationId};
use domain_core::instant::DatabaseInstant;
use domain_core::verification::{Absence, VerificationState};
use serde_json::{Value, json};
use std::time::Duration;

#[async_trait::async_trait]
impl VerificationReports for PostgresStore {
    async fn request(
        &self,
        id: &CommandId,
        context: &ActionContext,
        request: &VerificationRequest,
    ) -> Result<Result<ActionOutcome, Refusal>, StoreError> {
        let command = request.command(id, context);
        let destination = request.destination.as_str();
        // This deduplicates and audits the request, and calls `apply` below.
        let extra_time = Duration::ZERO;
        self.run_action(extra_time, &command, context, destination, request).await
    }

    async fn reports(
        &self,
        id: Option<&CommandId>,
        destinations: Option<&[LogicalDestinationId]>,
    ) -> Result<Vec<Verification>, StoreError> {
        self.run(async |tx| {
            let query = sqlx::query(include_str!("reports.sql"))
                .bind(id.map(|id| id.as_str()))
                .bind(destinations.map(|all| Vec::from_iter(all.iter().map(|name| name.as_str()))));
            tx.fetch_and_commit(query).await?.each(report)
        })
        .await
    }

    /// A page of the events that a report did not find as expected, after the position `after`.
    async fn items(
        &self,
        id: &CommandId,
        after: i64,
        limit: u32,
    ) -> Result<Vec<VerificationItem>, StoreError> {
        let items = "SELECT position, problem, coalesce(event_id, '') AS event_id, partition, record_offset \
                       FROM countersign.outbox_verification_item \
                      WHERE report_id = $1 AND position > $2 ORDER BY position LIMIT $3";

        self.run(async |tx| {
            let query = sqlx::query(items).bind(id.as_str()).bind(after).bind(i64::from(limit));
            tx.fetch_and_commit(query).await?.each(|row| {
                Ok(VerificationItem {
                    position: row.get("position")?,
                    event_id: row.get("event_id")?,
                    problem: row.variant("problem", Absence::from_name)?,
                    partition: row.get("partition")?,
                    offset: row.offset("record_offset")?,
                })
            })
        })
        .await
    }
}

#[async_trait::async_trait]
impl Effect<Tx> for VerificationRequest {
    type Refusal = Refusal;

    async fn apply(
        &self,
        tx: &mut Tx,
        id: &CommandId,
        context: &ActionContext,
    ) -> Result<Result<Value, Self::Refusal>> {
        if !tx.is_published(&self.destination).await? {
            return Ok(Err(Refusal::NoDestination));
        }

        let destination = self.destination.as_str();
        // A topic name that starts with `@` is a log inside the database, which is not verified.
        let is_log = "SELECT FROM countersign.outbox_destination \
                       WHERE destination = $1 AND starts_with(topic, '@')";
        if tx.exists(sqlx::query(is_log).bind(destination)).await? {
            return Err(Fault::Refused(VerificationRequest::NO_TOPIC.to_owned()));
        }

        let insert = sqlx::query(include_str!("request.sql"))
            .bind(id.as_str())
            .bind(destination)
            .bind(self.since.map(DatabaseInstant::epoch_micros))
            .bind(context.operator.as_str());
        tx.execute(insert).await?;
        Ok(Ok(json!({ "reportId": id.as_str(), "destination": destination })))
    }
}

fn report(row: Columns<'_>) -> Decoded<Verification> {
    Ok(Verification {
        id: row.id("report_id")?,
        state: row.variant("state", VerificationState::from_name)?,
        destination: row.id("destination")?,
        topic: row.get("topic")?,
        topic_exists: row.get("topic_exists")?,
        since: row.optional_instant("since")?,
        requested_by: row.get("requested_by")?,
        requested_at: row.instant("requested_at")?,
        finished_at: row.optional_instant("finished_at")?,
        error: row.get("error")?,
        events: row.count("events")?,
        records: row.count("records")?,
        found: row.count("found")?,
        missing: row.count("missing")?,
        different: row.count("different")?,
        expired: row.count("expired")?,
        compacted: row.count("compacted")?,
        other_topic: row.count("other_topic")?,
    })
}
