//! Read-only queries for operators. As a filter, `None` matches every destination or tenant.
//!
//! Invariant: each statement reads a bounded number of rows, however large the outbox is.

use super::{Tx, audit, holds};
use crate::SqliteStore;
use crate::columns::{Columns, Statement, fetch};
use crate::errors::{Fault, Result};
use application_core::inbox::ports::ReplayStatus;
use application_core::operator::ports::AuditCriteria;
use application_core::operator::ports::PageRequest;
use application_core::operator::ports::failures::FailingContract;
use application_core::operator::ports::failures::FailingField;
use application_core::operator::ports::notes::EventNotes;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::{Column as _, Row as _};
use application_core::operator::ports::{
    AuditFilter, BulkStatus, ControlTransaction as _, EventDetails, EventHistory, EventSummary,
    Filter, Groups, HeldRecord, Hold, Minute, OperatorView, OutboxStatus, Page, StoredEvent,
};
use application_core::store::StoreError;
use domain_core::audit::AuditRow;
use domain_core::failure::FailureClass;
use domain_core::identity::ContractId;
use domain_core::identity::{CommandId, EventId, LogicalDestinationId, TenantScope};
use domain_core::instant::DatabaseInstant;
use serde_json::json;
use sqlx::SqliteExecutor;

#[async_trait::async_trait]
impl OperatorView for SqliteStore {
    async fn event_details(&self, id: &EventId) -> Result<Option<EventDetails>, StoreError> {
        Ok(event(self.reads(), id).await?.map(|event| event.details))
    }

    /// Whether the event is too old to be sent again.
    async fn is_past_horizon(&self, id: &EventId) -> Result<bool, StoreError> {
        let event = event(self.reads(), id).await?;
        Ok(event.is_some_and(|event| event.horizon_passed))
    }

    async fn history(&self, id: &EventId) -> Result<EventHistory, StoreError> {
        let found = sqlx::query("SELECT position FROM outbox_event WHERE event_id = $1");
        let found = fetch(self.reads(), found.bind(id.as_str())).await?;
        let Some(position): Option<i64> = found.first(|row| row.get("position"))? else {
            return Ok(EventHistory::default());
        };

        let attempts = sqlx::query(include_str!("../sql/attempts.sql")).bind(position);
        let attempts = fetch(self.reads(), attempts.bind(EventHistory::MOST)).await?;
        let waits_for = sqlx::query(include_str!("../sql/waits_for.sql")).bind(position);
        let waits_for = fetch(self.reads(), waits_for).await?;
        let paused_by = sqlx::query(include_str!("../sql/pause_of_event.sql")).bind(position);
        let paused_by = fetch(self.reads(), paused_by).await?;
        let filter = AuditFilter::for_event(id);
        let decisions = audit::read(self, &filter, None, EventHistory::MOST).await?;

        Ok(EventHistory {
            attempts: rows::attempts(attempts.iter())?,
            decisions: decisions.into_iter().rev().collect(),
            waits_for: waits_for.first(|row| row.id("event_id"))?,
            paused_by: paused_by.first(rows::pause)?,
        })
    }

    async fn events(&self, filter: &Filter, after: i64, limit: u32) -> Result<Page, StoreError> {
        let find = bind(sqlx::query(include_str!("../sql/events.sql")), filter)
            .bind(after)
            .bind(limit)
            .bind(EventSummary::COUNTED);
        Ok(rows::page(fetch(self.reads(), find).await?.iter(), limit)?)
    }

    async fn blocked_aggregates(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        after: i64,
        limit: u32,
    ) -> Result<Page, StoreError> {
        let find = sqlx::query(include_str!("../sql/blocked_aggregates.sql"))
            .bind(json_list(destinations))
            .bind(json_list(tenants))
            .bind(after)
            .bind(limit)
            .bind(EventSummary::COUNTED);
        Ok(rows::page(fetch(self.reads(), find).await?.iter(), limit)?)
    }

    async fn outbox(&self, count_limit: u64) -> Result<OutboxStatus, StoreError> {
        let mut tx = self.reads().begin().await.map_err(Fault::from)?;
        let epoch = Tx(&mut tx).epoch().await?;
        let pauses = "SELECT kind, name FROM outbox_fence ORDER BY kind, name LIMIT 1000";
        let pauses = fetch(&mut *tx, sqlx::query(pauses)).await?;
        let pauses = pauses.each(rows::pause)?;
        let sample = sqlx::query(include_str!("../sql/backlog.sql"))
            .bind(i64::try_from(count_limit).unwrap_or(i64::MAX));
        let sample = sample.fetch_one(&mut *tx).await.map_err(Fault::from)?;
        Ok(rows::outbox(Columns(&sample), epoch, pauses)?)
    }

    /// The throughput of the latest minutes, oldest first.
    async fn minutes(&self) -> Result<[Minute; Minute::REPORTED], StoreError> {
        let find = sqlx::query(include_str!("../sql/minutes.sql"));
        Ok(rows::minutes(fetch(self.reads(), find).await?.iter())?)
    }

    /// The failed events, grouped by cause.
    async fn groups(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Groups, StoreError> {
        let find = sqlx::query(include_str!("../sql/groups.sql"))
            .bind(json_list(destinations))
            .bind(json_list(tenants));
        Ok(rows::groups(fetch(self.reads(), find).await?.iter())?)
    }

    async fn bulks(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        limit: u32,
    ) -> Result<Vec<BulkStatus>, StoreError> {
        let find = "SELECT * FROM outbox_bulk ORDER BY selected_at DESC, rowid DESC";
        let bulks = fetch(self.reads(), sqlx::query(find)).await?;
        let bulks = bulks.each(|row| rows::bulk_status(row, []))?;
        Ok(BulkStatus::listed(bulks, destinations, tenants, limit))
    }

    async fn bulk(&self, id: &CommandId) -> Result<Option<BulkStatus>, StoreError> {
        let bulk = sqlx::query("SELECT * FROM outbox_bulk WHERE bulk_id = $1");
        let bulk = fetch(self.reads(), bulk.bind(id.as_str())).await?;
        let refusals = "SELECT e.event_id, i.refusal FROM outbox_bulk_item i JOIN outbox_event e USING (position) \
                         WHERE i.bulk_id = $1 AND i.refusal IS NOT NULL ORDER BY i.position LIMIT 100";
        let refusals = fetch(self.reads(), sqlx::query(refusals).bind(id.as_str())).await?;
        Ok(bulk.first(|row| rows::bulk_status(row, refusals.iter()))?)
    }

    async fn holds(&self, only: Option<&HeldRecord>, limit: u32) -> Result<Vec<Hold>, StoreError> {
        Ok(holds::list(self, only, limit).await?)
    }

    async fn replays(
        &self,
        _: Option<&CommandId>,
        _: u32,
    ) -> Result<Vec<ReplayStatus>, StoreError> {
        Ok(Vec::new())
    }

    async fn audit(
        &self,
        filter: &AuditFilter,
        from: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditRow>, StoreError> {
        Ok(audit::read(self, filter, from, limit).await?)
    }

    // This store has no notes, cutovers, CDC, failure statistics or reprocessing, so the queries
    // about them return nothing.

    async fn notes(&self, _: i64) -> Result<EventNotes, StoreError> {
        Ok(EventNotes::default())
    }

    fn location(&self) -> Option<(String, String)> {
        None
    }

    async fn cutover(
        &self,
    ) -> Result<Option<application_core::operator::ports::Cutover>, StoreError> {
        Ok(None)
    }

    async fn has_editable_schemas(&self) -> Result<bool, StoreError> {
        Ok(false)
    }

    async fn cdc_gap_seconds(&self) -> Result<Option<u64>, StoreError> {
        Ok(None)
    }

    async fn failing_contracts(&self) -> Result<Vec<FailingContract>, StoreError> {
        Ok(Vec::new())
    }

    async fn failing_fields(
        &self,
        _: &LogicalDestinationId,
        _: &ContractId,
        _: Option<&[TenantScope]>,
    ) -> Result<Vec<FailingField>, StoreError> {
        Ok(Vec::new())
    }

    async fn unstarted_reprocessing(&self, _limit: u32) -> Result<Vec<ReplayStatus>, StoreError> {
        Ok(Vec::new())
    }

    async fn search_audit(
        &self,
        criteria: &AuditCriteria,
        page: PageRequest,
    ) -> Result<Vec<AuditRow>, StoreError> {
        criteria.scan(self, page).await
    }
}

pub(super) async fn event(
    from: impl SqliteExecutor<'_>,
    id: &EventId,
) -> Result<Option<StoredEvent>> {
    let query = sqlx::query(include_str!("../sql/status.sql")).bind(id.as_str());
    let Some(row) = query.fetch_optional(from).await? else {
        return Ok(None);
    };
    let mut event = rows::event(Columns(&row), id)?;
    event.details.offset = Columns(&row).offset("offset")?;
    Ok(Some(event))
}

/// Binds a filter as the first seven parameters.
pub(super) fn bind<'q>(query: Statement<'q>, filter: &Filter) -> Statement<'q> {
    query
        .bind(json!(filter.state_names()).to_string())
        .bind(filter.class.map(FailureClass::as_str))
        .bind(filter.contract.as_ref().map(ToString::to_string))
        .bind(json_list(filter.destinations.as_deref()))
        .bind(json_list(filter.tenants.as_deref()))
        .bind(filter.before.map(DatabaseInstant::epoch_micros))
        .bind(filter.aggregate.as_ref().map(ToString::to_string))
}

/// Encodes a list as one JSON parameter.
fn json_list<T: AsRef<str>>(values: Option<&[T]>) -> Option<String> {
    let list = |values: &[T]| {
        let texts: Vec<_> = values.iter().map(AsRef::as_ref).collect();
        json!(texts).to_string()
    };
    values.map(list)
}
