//! Stores bulk actions, which apply one operator decision to a previewed set of events, at up to
//! `rate` a second (0 means no limit).
//!
//! In `outbox_bulk`, `done_to` is the position of the last processed event, `paced_to` is the time
//! up to which the rate is used up, and `canary` counts the events left until an automatic pause.
//! Times are in microseconds.

use super::{Tx, view};
use crate::columns::{Columns, fetch};
use crate::errors::Result;
use application_core::operator::RepublishApproval;
use application_core::operator::actions::Rejection;
use application_core::operator::ports::Refusal;
use application_core::operator::ports::StoredEvent;
use application_core::operator::ports::{
    ActionContext, BulkItem, BulkProgress, BulkTransaction, PreviewCounts, RunningBulk, Selection,
    StoredBulk, rows,
};
use domain_core::bulk::{BulkState, BulkStep, SAVED_UP};
use domain_core::identity::CommandId;
use domain_core::identity::EventId;

#[async_trait::async_trait]
impl BulkTransaction for Tx<'_> {
    async fn create_bulk(
        &mut self,
        id: &CommandId,
        selection: &Selection,
    ) -> Result<Option<PreviewCounts>> {
        let create = "INSERT INTO outbox_bulk (bulk_id, selected_at, disposition, filter, canary, rate) \
                      VALUES ($1, (SELECT now FROM outbox_clock), $2, $3, $4, $5)";
        let create = sqlx::query(create)
            .bind(id.as_str())
            .bind(selection.disposition.as_str())
            .bind(selection.filter.facts().to_string())
            .bind(selection.canary)
            .bind(selection.rate);
        self.change(create).await?;

        let items = sqlx::query(include_str!("../sql/select_bulk.sql"));
        let items = view::bind(items, &selection.filter)
            .bind(id.as_str())
            .bind(selection.includes_unverified());
        self.change(items).await?;
        let counts = sqlx::query(include_str!("../sql/bulk_effect.sql")).bind(id.as_str());
        let counts = counts.fetch_one(&mut *self.0).await?;
        Ok(Some(rows::bulk_counts(Columns(&counts))?))
    }

    async fn lock_bulk(&mut self, id: &CommandId) -> Result<Option<StoredBulk>> {
        let find = "SELECT state, disposition, approver FROM outbox_bulk WHERE bulk_id = $1";
        let find = sqlx::query(find).bind(id.as_str());
        fetch(&mut *self.0, find).await?.first(rows::bulk)
    }

    async fn save_step(
        &mut self,
        id: &CommandId,
        step: BulkStep,
        state: BulkState,
        context: &ActionContext,
    ) -> Result<()> {
        let write = sqlx::query(include_str!("../sql/step_bulk.sql"))
            .bind(id.as_str())
            .bind(state.as_str())
            .bind(step.as_str())
            .bind(context.operator.as_str())
            .bind(context.permission)
            .bind(context.reason_code.as_str())
            .bind(context.reason.as_str())
            .bind(context.reference.as_str())
            .bind(context.approval.as_ref().map(|approval| approval.as_str()));
        self.change(write).await?;
        Ok(())
    }

    async fn next_bulk(&mut self) -> Result<Option<RunningBulk>> {
        // A bulk action is due once its rate allows at least one more event.
        let next = "SELECT *, (SELECT now FROM outbox_clock) - paced_to AS idle, false AS of_holds FROM outbox_bulk \
                     WHERE state = 'RUNNING' \
                       AND (rate = 0 OR rate * ((SELECT now FROM outbox_clock) - paced_to) >= 1000000) \
                     ORDER BY bulk_id LIMIT 1";
        let next = fetch(&mut *self.0, sqlx::query(next)).await?;
        next.first(rows::running_bulk)
    }

    async fn next_items(&mut self, bulk: &RunningBulk, limit: u64) -> Result<Vec<(i64, BulkItem)>> {
        let items = "SELECT i.position, i.delivery_generation, i.row_version, e.event_id \
                       FROM outbox_bulk_item i LEFT JOIN outbox_event e USING (position) \
                      WHERE i.bulk_id = $1 AND i.position > $2 ORDER BY i.position LIMIT $3";
        let items = sqlx::query(items).bind(bulk.id.as_str()).bind(bulk.done_to);
        let items = fetch(&mut *self.0, items.bind(limit.cast_signed())).await?;
        items.each(|row| rows::bulk_event(row, bulk.disposition))
    }

    async fn save_refusal(&mut self, id: &CommandId, position: i64, reason: String) -> Result<()> {
        let write = "UPDATE outbox_bulk_item SET refusal = $3 WHERE bulk_id = $1 AND position = $2";
        let write = sqlx::query(write).bind(id.as_str()).bind(position);
        self.change(write.bind(reason)).await?;
        Ok(())
    }

    async fn save_progress(&mut self, id: &CommandId, progress: &BulkProgress) -> Result<()> {
        // Each processed event (`$7`) uses up `1 / rate` seconds. Idle time is credited up to
        // `SAVED_UP` (`$8`).
        let write = "UPDATE outbox_bulk \
                        SET state = $2, done_to = $3, applied = applied + $4, conflicted = conflicted + $5, \
                            failed = failed + $6, canary = max(canary - $7, 0), \
                            paced_to = max(paced_to, (SELECT now FROM outbox_clock) - $8) + $7 * 1000000 / max(rate, 1) \
                      WHERE bulk_id = $1";
        let write = sqlx::query(write)
            .bind(id.as_str())
            .bind(progress.state.as_str())
            .bind(progress.done_to)
            .bind(progress.applied)
            .bind(progress.conflicted)
            .bind(progress.failed)
            .bind(progress.processed())
            .bind(i64::try_from(SAVED_UP.as_micros()).unwrap_or(i64::MAX));
        self.change(write).await?;
        Ok(())
    }

    // This store has no republishes, operator identities or bulk replacements of events.

    async fn republish_approval(
        &mut self,
        _: &CommandId,
    ) -> Result<Option<RepublishApproval>, Self::Error> {
        Ok(None)
    }

    async fn may_share_identity(&mut self, _: &str, _: &str) -> Result<bool, Self::Error> {
        Ok(false)
    }

    async fn replace_event(
        &mut self,
        _: &CommandId,
        _: &StoredEvent,
    ) -> Result<Result<EventId, Rejection>, Self::Error> {
        Ok(Err(Refusal::NoCompensation.into()))
    }
}
