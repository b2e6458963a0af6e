//! Read-only queries for operators.
//!
//! An event's `head` is its stored JSON document without the payload. A *bulk* action applies one
//! decision to many events. As a filter, `None` matches every destination or tenant.
//!
//! Invariant: each statement reads a bounded number of rows, however large the outbox is.

use super::{audit, failures, holds, replays};
use crate::PostgresStore;
use crate::errors::Result;
use crate::store::{Statement, Tx};
use application_core::debezium::cutover::{Cutover, CutoverStore};
use application_core::inbox::ports::ReplayStatus;
use application_core::operator::ports::AuditCriteria;
use application_core::operator::ports::PageRequest;
use application_core::operator::ports::failures::{FailingContract, FailingField};
use application_core::operator::ports::notes::{EventNotes, PastFailure};
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{
    AuditFilter, BulkStatus, ControlTransaction as _, EventDetails, EventHistory, EventSummary,
    Filter, Groups, HeldRecord, Hold, Minute, OperatorView, OutboxStatus, Page, StoredEvent,
};
use application_core::store::StoreError;
use domain_core::audit::AuditRow;
use domain_core::delivery::State;
use domain_core::failure::FailureClass;
use domain_core::identity::{CommandId, ContractId, EventId, LogicalDestinationId, TenantScope};
use domain_core::instant::DatabaseInstant;

// `around.sql` finds the sent batches that may contain an event, given its lane and position. From
// those, these statements read the offset at which it was acknowledged, whether that was in a log
// inside the database instead of a topic, and its delivery attempts.
const OFFSET: &str = concat!(include_str!("sql/around.sql"), include_str!("sql/offset.sql"));
const IN_LOG: &str = concat!(include_str!("sql/around.sql"), include_str!("sql/in_log.sql"));
const ATTEMPTS: &str = concat!(include_str!("sql/around.sql"), include_str!("sql/attempts.sql"));

#[async_trait::async_trait]
impl OperatorView for PostgresStore {
    async fn event_details(&self, id: &EventId) -> Result<Option<EventDetails>, StoreError> {
        self.run(async |mut tx| {
            let Some(mut event) = event(&mut tx, id).await? else {
                return tx.commit().await.map(|()| None);
            };
            let offset = sqlx::query(OFFSET).bind(event.lane).bind(event.details.position);
            let offset = tx.fetch_and_commit(offset).await?;
            event.details.offset = offset.first(|row| row.offset("at_offset"))?.flatten();
            Ok(Some(event.details))
        })
        .await
    }

    async fn history(&self, id: &EventId) -> Result<EventHistory, StoreError> {
        self.run(async |tx| history(tx, id).await).await
    }

    async fn notes(&self, position: i64) -> Result<EventNotes, StoreError> {
        self.run(async |tx| notes(tx, position).await).await
    }

    /// The database's name and its server's address.
    fn location(&self) -> Option<(String, String)> {
        let server = self.pool.hosts().endpoints.first()?.to_string();
        Some((self.database(), server))
    }

    async fn events(&self, filter: &Filter, after: i64, limit: u32) -> Result<Page, StoreError> {
        self.run(async |tx| {
            let find = bind(sqlx::query(include_str!("sql/events.sql")), filter)
                .bind(after)
                .bind(i64::from(limit))
                .bind(i64::from(EventSummary::COUNTED));
            Ok(rows::page(tx.fetch_and_commit(find).await?.iter(), limit)?)
        })
        .await
    }

    async fn blocked_aggregates(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        after: i64,
        limit: u32,
    ) -> Result<Page, StoreError> {
        self.run(async |tx| {
            let find = sqlx::query(include_str!("sql/blocked_aggregates.sql"))
                .bind(texts(destinations))
                .bind(texts(tenants))
                .bind(after)
                .bind(i64::from(limit))
                .bind(i64::from(EventSummary::COUNTED));
            Ok(rows::page(tx.fetch_and_commit(find).await?.iter(), limit)?)
        })
        .await
    }

    async fn outbox(&self, count_limit: u64) -> Result<OutboxStatus, StoreError> {
        self.run(async |mut tx| {
            tx.require_visible_outbox().await?;

            let epoch = tx.epoch().await?;
            let pauses =
                "SELECT kind, name FROM countersign.outbox_fence ORDER BY kind, name LIMIT 1000";
            let pauses = tx.fetch(sqlx::query(pauses)).await?.each(rows::pause)?;
            let sample = sqlx::query(include_str!("sql/backlog.sql"))
                .bind(i64::try_from(count_limit).unwrap_or(i64::MAX));
            let sample = tx.fetch(sample).await?;
            tx.commit().await?;
            Ok(rows::outbox(sample.row()?, epoch, pauses)?)
        })
        .await
    }

    async fn cutover(&self) -> Result<Option<Cutover>, StoreError> {
        CutoverStore::find(self, None).await
    }

    /// Whether the event is too old to be sent again.
    async fn is_past_horizon(&self, id: &EventId) -> Result<bool, StoreError> {
        self.run(async |mut tx| {
            let event = event(&mut tx, id).await?;
            tx.commit().await?;
            Ok(event.is_some_and(|event| event.horizon_passed))
        })
        .await
    }

    async fn has_editable_schemas(&self) -> Result<bool, StoreError> {
        self.is_development().await
    }

    /// The age of the oldest unresolved *gap*, in which a Debezium connector may have skipped WAL.
    async fn cdc_gap_seconds(&self) -> Result<Option<u64>, StoreError> {
        let age = "SELECT extract(epoch FROM clock_timestamp() - gap_detected_at)::bigint AS age FROM countersign.outbox_cdc_connector \
                   WHERE role = 'production' AND gap_detected_at IS NOT NULL AND gap_resolved_at IS NULL ORDER BY 1 DESC LIMIT 1";
        self.run(async |tx| {
            let gaps = tx.fetch_and_commit(sqlx::query(age)).await?;
            gaps.first(|gap| gap.time_apart("age"))
        })
        .await
    }

    /// The throughput of the latest minutes, oldest first.
    async fn minutes(&self) -> Result<[Minute; Minute::REPORTED], StoreError> {
        self.run(async |tx| {
            let find = sqlx::query(include_str!("sql/minutes.sql"));
            Ok(rows::minutes(tx.fetch_and_commit(find).await?.iter())?)
        })
        .await
    }

    /// The failed events, grouped by cause.
    async fn groups(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Groups, StoreError> {
        self.run(async |tx| {
            let find = sqlx::query(include_str!("sql/groups.sql"))
                .bind(texts(destinations))
                .bind(texts(tenants));
            Ok(rows::groups(tx.fetch_and_commit(find).await?.iter())?)
        })
        .await
    }

    async fn failing_contracts(&self) -> Result<Vec<FailingContract>, StoreError> {
        self.run(failures::contracts).await
    }

    async fn failing_fields(
        &self,
        destination: &LogicalDestinationId,
        contract: &ContractId,
        tenants: Option<&[TenantScope]>,
    ) -> Result<Vec<FailingField>, StoreError> {
        self.run(async |tx| failures::fields(tx, destination, contract, tenants).await).await
    }

    async fn bulks(
        &self,
        destinations: Option<&[LogicalDestinationId]>,
        tenants: Option<&[TenantScope]>,
        limit: u32,
    ) -> Result<Vec<BulkStatus>, StoreError> {
        self.run(async |tx| {
            let find = sqlx::query(include_str!("sql/listed_bulks.sql"))
                .bind(destinations.map(|all| Vec::from_iter(all.iter().map(|name| name.as_str()))))
                .bind(tenants.map(|all| Vec::from_iter(all.iter().map(|name| name.as_str()))))
                .bind(i64::from(limit));
            tx.fetch_and_commit(find).await?.each(|row| rows::bulk_status(row, []))
        })
        .await
    }

    async fn unstarted_reprocessing(&self, limit: u32) -> Result<Vec<ReplayStatus>, StoreError> {
        self.run(async |tx| replays::unstarted_reprocessing(tx, limit).await).await
    }

    async fn bulk(&self, id: &CommandId) -> Result<Option<BulkStatus>, StoreError> {
        self.run(async |mut tx| {
            let bulk = "SELECT * FROM countersign.outbox_bulk WHERE bulk_id = $1";
            let bulk = tx.fetch(sqlx::query(bulk).bind(id.as_str())).await?;
            let refusals = "SELECT e.event_id, i.refusal \
                              FROM countersign.outbox_bulk_item i \
                              JOIN countersign.outbox_event e USING (position) \
                             WHERE i.bulk_id = $1 AND i.refusal IS NOT NULL \
                             ORDER BY i.position LIMIT 100";
            let refusals = sqlx::query(refusals).bind(id.as_str());
            let refusals = tx.fetch_and_commit(refusals).await?;
            bulk.first(|row| rows::bulk_status(row, refusals.iter()))
        })
        .await
    }

    async fn holds(&self, only: Option<&HeldRecord>, limit: u32) -> Result<Vec<Hold>, StoreError> {
        self.run(async |tx| holds::list(tx, only, limit).await).await
    }

    async fn replays(
        &self,
        only: Option<&CommandId>,
        limit: u32,
    ) -> Result<Vec<ReplayStatus>, StoreError> {
        self.run(async |tx| replays::list(tx, only, limit).await).await
    }

    async fn search_audit(
        &self,
        criteria: &AuditCriteria,
        page: PageRequest,
    ) -> Result<Vec<AuditRow>, StoreError> {
        self.run(async |tx| crate::history::search::search_audit(tx, criteria, page).await).await
    }

    async fn audit(
        &self,
        filter: &AuditFilter,
        from: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditRow>, StoreError> {
        self.run(async |mut tx| {
            let rows = audit::read(&mut tx, filter, from, limit).await?;
            tx.commit().await.map(|()| rows)
        })
        .await
    }
}

pub(super) async fn event(tx: &mut Tx, id: &EventId) -> Result<Option<StoredEvent>> {
    let query = sqlx::query(include_str!("sql/status.sql")).bind(id.as_str());
    tx.fetch(query).await?.first(|row| {
        let mut event = rows::event(row, id)?;
        event.details.partition = row.get("partition")?;
        event.details.created_by = Some(row.get("created_by")?);
        Ok(event)
    })
}

/// An event's delivery attempts, the operator actions on it, and the event or pause that blocks it.
async fn history(mut tx: Tx, id: &EventId) -> Result<EventHistory> {
    let find = "SELECT position, lane FROM countersign.outbox_event_lane WHERE event_id = $1";
    let find = sqlx::query(find).bind(id.as_str());
    let Some((position, lane)) = tx.optional::<(i64, Option<i32>)>(find).await? else {
        return tx.commit().await.map(|()| EventHistory::default());
    };

    let attempts =
        sqlx::query(ATTEMPTS).bind(lane).bind(position).bind(i64::from(EventHistory::MOST));
    let attempts = tx.fetch(attempts).await?;
    let waits_for = sqlx::query(include_str!("sql/waits_for.sql")).bind(position);
    let waits_for = tx.fetch(waits_for).await?;
    let paused_by = sqlx::query(include_str!("sql/pause_of_event.sql")).bind(position);
    let paused_by = tx.fetch(paused_by).await?;
    let filter = AuditFilter::for_event(id);

    let mut decisions = audit::read(&mut tx, &filter, None, EventHistory::MOST).await?;
    let republish = sqlx::query(include_str!("sql/republish_of_event.sql")).bind(position);
    let republish = tx.fetch_and_commit(republish).await?;
    decisions.extend(republish.first(|row| rows::audit(row, "acted_micros"))?);
    decisions.sort_by_key(|row| row.number);

    Ok(EventHistory {
        attempts: rows::attempts(attempts.iter())?,
        decisions,
        waits_for: waits_for.first(|row| row.id("event_id"))?,
        paused_by: paused_by.first(rows::pause)?,
    })
}

/// Further facts about an event: its legal hold, correlation id and past failures, and whether it
/// was delivered to a log inside the database.
async fn notes(mut tx: Tx, position: i64) -> Result<EventNotes> {
    let held = "SELECT FROM countersign.outbox_legal_hold WHERE position = $1";
    let mut notes = EventNotes {
        legal_hold: Some(tx.exists(sqlx::query(held).bind(position)).await?),
        ..EventNotes::default()
    };
    let correlation = "SELECT (SELECT head::json ->> 'correlationId' FROM countersign.outbox_head WHERE position = $1)";
    notes.correlation_id = tx.scalar(sqlx::query(correlation).bind(position)).await?;

    let lane = "SELECT (SELECT lane FROM countersign.outbox_event_lane WHERE position = $1)";
    let lane: Option<i32> = tx.scalar(sqlx::query(lane).bind(position)).await?;
    notes.in_log = tx.exists(sqlx::query(IN_LOG).bind(lane).bind(position)).await?;

    let failures = sqlx::query(include_str!("sql/event_failures.sql")).bind(position);
    for row in tx.fetch_and_commit(failures).await?.iter() {
        let at = row.instant("failed_at")?;
        let state = row.variant("state", State::from_name)?;
        notes.failures.extend(rows::failure(row)?.map(|failure| PastFailure {
            at,
            state,
            failure,
        }));
    }
    Ok(notes)
}

/// Binds a filter as the first seven parameters.
pub(super) fn bind<'q>(query: Statement<'q>, filter: &Filter) -> Statement<'q> {
    query
        .bind(filter.state_names())
        .bind(filter.class.map(FailureClass::as_str))
        .bind(filter.contract.as_ref().map(ToString::to_string))
        .bind(texts(filter.destinations.as_deref()))
        .bind(texts(filter.tenants.as_deref()))
        .bind(filter.before.map(DatabaseInstant::epoch_micros))
        .bind(filter.aggregate.as_ref().map(ToString::to_string))
}

/// An optional list as a parameter of type `text[]`.
pub(crate) fn texts<T: AsRef<str>>(values: Option<&[T]>) -> Option<Vec<String>> {
    let owned = |values: &[T]| values.iter().map(|value| value.as_ref().to_owned()).collect();
    values.map(owned)
}
