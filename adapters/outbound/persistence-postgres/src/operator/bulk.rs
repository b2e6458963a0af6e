//! Stores bulk actions, which apply one operator decision to many events or held records. A preview
//! fixes the items, and a background job processes them in pages, at up to `rate` a second.

use super::{bulk_holds, identities, view};
use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::RepublishApproval;
use application_core::operator::actions::Rejection;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{
    ActionContext, BulkItem, BulkProgress, BulkTransaction, PreviewCounts, RunningBulk, Selection,
    StoredBulk, StoredEvent, rows,
};
use domain_core::bulk::{BulkState, BulkStep, SAVED_UP};
use domain_core::delivery::Disposition;
use domain_core::identity::{CommandId, EventId};

/// Creates a bulk action, unless its id is taken. `disposition` is the decision, such as a requeue.
/// It pauses after `canary` items, unless that is 0. The preview later fills in the three counts:
/// the items, their ordering keys (`scopes`), and the events that wait behind them.
pub(crate) const CREATE: &str = "INSERT INTO countersign.outbox_bulk (bulk_id, disposition, filter, canary, rate, matched, scopes, waiting) \
     VALUES ($1, $2, $3, $4, $5, 0, 0, 0) ON CONFLICT DO NOTHING";

#[async_trait::async_trait]
impl BulkTransaction for Tx {
    /// Stores a selection with its items, and returns their counts; `None` if the id is taken.
    async fn create_bulk(
        &mut self,
        id: &CommandId,
        selection: &Selection,
    ) -> Result<Option<PreviewCounts>> {
        let create = sqlx::query(CREATE)
            .bind(id.as_str())
            .bind(selection.disposition.as_str())
            .bind(selection.filter.facts().to_string())
            .bind(i64::from(selection.canary))
            .bind(i64::from(selection.rate));
        if self.execute(create).await? == 0 {
            return Ok(None);
        }

        let items = sqlx::query(include_str!("sql/select_bulk.sql"));
        let items = view::bind(items, &selection.filter)
            .bind(id.as_str())
            .bind(selection.includes_unverified());
        self.execute(items).await?;
        let counts = sqlx::query(include_str!("sql/bulk_effect.sql")).bind(id.as_str());
        Ok(Some(rows::bulk_counts(self.fetch(counts).await?.row()?)?))
    }

    async fn lock_bulk(&mut self, id: &CommandId) -> Result<Option<StoredBulk>> {
        let lock = "SELECT state, disposition, approver FROM countersign.outbox_bulk WHERE bulk_id = $1 FOR UPDATE";
        let lock = sqlx::query(lock).bind(id.as_str());
        self.fetch(lock).await?.first(rows::bulk)
    }

    /// If the action resends delivered events, the facts that decide whether it needs an approval.
    /// An event is past its *horizon* once consumers may no longer recognize it as a duplicate.
    async fn republish_approval(&mut self, id: &CommandId) -> Result<Option<RepublishApproval>> {
        let find = "SELECT r.horizon_at <= clock_timestamp() AS past_horizon, b.operator \
                      FROM countersign.outbox_republish r JOIN countersign.outbox_bulk b USING (bulk_id) WHERE bulk_id = $1";
        let found = self.fetch(sqlx::query(find).bind(id.as_str())).await?;
        found.first(|row| {
            Ok(RepublishApproval {
                past_horizon: row.get("past_horizon")?,
                started_by: row.get("operator")?,
            })
        })
    }

    /// Whether two operators' names may belong to one person.
    async fn may_share_identity(&mut self, one: &str, other: &str) -> Result<bool> {
        Ok(identities::compare(self, one, other).await? != Some(false))
    }

    async fn save_step(
        &mut self,
        id: &CommandId,
        step: BulkStep,
        state: BulkState,
        context: &ActionContext,
    ) -> Result<()> {
        let write = sqlx::query(include_str!("sql/step_bulk.sql"))
            .bind(id.as_str())
            .bind(state.as_str())
            .bind(step.as_str())
            .bind(context.operator.as_str())
            .bind(context.permission)
            .bind(context.reason_code.as_str())
            .bind(context.reason.as_str())
            .bind(context.reference.as_str())
            .bind(context.approval.as_ref().map(|approval| approval.as_str()));
        self.execute(write).await?;
        Ok(())
    }

    async fn next_bulk(&mut self) -> Result<Option<RunningBulk>> {
        let next = sqlx::query(include_str!("sql/next_bulk.sql"));
        self.fetch(next).await?.first(rows::running_bulk)
    }

    async fn next_items(&mut self, bulk: &RunningBulk, limit: u64) -> Result<Vec<(i64, BulkItem)>> {
        // A compensation appends replacement events. The lock that every append holds must be taken
        // before the queues' locks, or this could deadlock with a change that blocks appends.
        if bulk.disposition == Disposition::Compensate {
            self.execute(sqlx::query("SELECT countersign.join_writers()")).await?;
        }

        let items = sqlx::query(if bulk.of_held_records {
            include_str!("sql/next_holds.sql")
        } else {
            include_str!("sql/next_items.sql")
        });
        let items = items.bind(bulk.id.as_str()).bind(bulk.done_to);
        let items = self.fetch(items.bind(limit.cast_signed())).await?;

        if bulk.of_held_records {
            items.each(|row| bulk_holds::item(row, bulk.disposition))
        } else {
            items.each(|row| rows::bulk_event(row, bulk.disposition))
        }
    }

    async fn replace_event(
        &mut self,
        bulk: &CommandId,
        event: &StoredEvent,
    ) -> Result<Result<EventId, Rejection>> {
        let replace = sqlx::query("SELECT * FROM countersign.replace_event($1, $2)")
            .bind(bulk.as_str())
            .bind(event.details.position);
        let result = self.fetch(replace).await?;
        let result = result.row()?;
        let refusal: Option<String> = result.get("refusal")?;
        Ok(match refusal {
            Some(refusal) => Err(Rejection::NotAllowed(refusal)),
            None => Ok(result.id("replacement")?),
        })
    }

    async fn save_refusal(&mut self, id: &CommandId, position: i64, reason: String) -> Result<()> {
        let write = "UPDATE countersign.outbox_bulk_item SET refusal = $3 WHERE bulk_id = $1 AND position = $2";
        let write = sqlx::query(write).bind(id.as_str()).bind(position);
        self.execute(write.bind(reason)).await?;
        Ok(())
    }

    /// Adds a page's counts. `paced_to` enforces the rate: each processed item moves it on by
    /// `1 / rate` seconds. Idle time is credited only up to [`SAVED_UP`], which limits a burst.
    async fn save_progress(&mut self, id: &CommandId, progress: &BulkProgress) -> Result<()> {
        let write = "UPDATE countersign.outbox_bulk \
                        SET state = $2, done_to = $3, applied = applied + $4, conflicted = conflicted + $5, \
                            failed = failed + $6, canary = greatest(canary - $7, 0), \
                            paced_to = greatest(paced_to, clock_timestamp() - $8) \
                                       + $7 * interval '1 second' / greatest(rate, 1) WHERE bulk_id = $1";
        let write = sqlx::query(write)
            .bind(id.as_str())
            .bind(progress.state.as_str())
            .bind(progress.done_to)
            .bind(progress.applied)
            .bind(progress.conflicted)
            .bind(progress.failed)
            .bind(progress.processed())
            .bind(SAVED_UP);
        self.execute(write).await?;
        Ok(())
    }
}
