//! Pauses and resumes delivery (`outbox_fence`), and updates the single row of `outbox_gate`. That
//! row has the authority, the epoch, and whether appends are frozen.
//!
//! Invariant: the gate changes only while no open transaction has appended, because such a
//! transaction holds SQLite's only write lock.

use super::Tx;
use crate::columns::Columns;
use crate::errors::Result;
use application_core::operator::ports::Applied;
use application_core::operator::ports::Refusal;
use application_core::operator::ports::{ControlTransaction, PauseTarget, rows};
use domain_core::authority::{Authority, Epoch};
use domain_core::identity::LogicalDestinationId;

#[async_trait::async_trait]
impl ControlTransaction for Tx<'_> {
    async fn epoch(&mut self) -> Result<Epoch> {
        let gate = "SELECT epoch, authority, admission = 'FROZEN' AS frozen FROM outbox_gate";
        let gate = sqlx::query(gate).fetch_one(&mut *self.0).await?;
        Ok(rows::epoch(Columns(&gate))?)
    }

    async fn is_published(&mut self, name: &LogicalDestinationId) -> Result<bool> {
        let find = sqlx::query("SELECT 1 FROM outbox_destination WHERE destination = $1");
        let found = find.bind(name.as_str()).fetch_optional(&mut *self.0);
        Ok(found.await?.is_some())
    }

    async fn set_paused(&mut self, pause: &PauseTarget, paused: bool) -> Result<bool> {
        let change = sqlx::query(if paused {
            "INSERT INTO outbox_fence (kind, name) VALUES ($1, $2) ON CONFLICT DO NOTHING"
        } else {
            "DELETE FROM outbox_fence WHERE kind = $1 AND name = $2"
        });

        let changed = self.change(change.bind(pause.kind()).bind(pause.name())).await? > 0;
        if changed && let PauseTarget::Aggregate(key) = pause {
            // A parked row blocks the later events of its aggregate, so one at position 0 blocks
            // them all.
            let park = sqlx::query(if paused {
                "INSERT INTO outbox_parked (partition_key_text, position, blocks) VALUES ($1, 0, true)"
            } else {
                "DELETE FROM outbox_parked WHERE partition_key_text = $1 AND position = 0"
            });
            self.change(park.bind(key.as_str())).await?;

            // Queues the aggregate's parked events that nothing blocks any more.
            let release = sqlx::query(include_str!("../sql/release_scope.sql"));
            self.change(release.bind(key.as_str())).await?;
        }
        self.invalidate_fetches_if(changed).await
    }

    async fn set_frozen(&mut self, frozen: bool) -> Result<bool> {
        let admission = if frozen { "FROZEN" } else { "OPEN" };
        let change = sqlx::query("UPDATE outbox_gate SET admission = $1 WHERE admission <> $1");
        let changed = self.change(change.bind(admission)).await? > 0;
        self.invalidate_fetches_if(changed).await
    }

    /// Starts the next epoch under `to`. Returns `false` unless the current epoch is `expected`,
    /// appends are frozen, and no event is pending or parked (set aside behind a failure or pause).
    async fn switch_epoch(&mut self, expected: i64, to: Authority) -> Result<bool> {
        let change = "UPDATE outbox_gate SET epoch = epoch + 1, authority = $1 \
                       WHERE epoch = $2 AND admission = 'FROZEN' AND NOT EXISTS (SELECT 1 FROM outbox_waiting) \
                         AND NOT EXISTS (SELECT 1 FROM outbox_parked WHERE position > 0)";
        let change = sqlx::query(change).bind(to.as_str()).bind(expected);
        let changed = self.change(change).await? > 0;
        self.invalidate_fetches_if(changed).await
    }

    /// SQLite has a single *lane*, or queue of events, so there are no new lanes to move events to.
    async fn rebind(&mut self, _: &LogicalDestinationId) -> Result<Applied, Self::Error> {
        Ok(Err(Refusal::Unchanged))
    }
}

impl Tx<'_> {
    /// If `changed`, increments the lane's revision, so that the relay must fetch again.
    /// Returns `changed`.
    async fn invalidate_fetches_if(&mut self, changed: bool) -> Result<bool> {
        if changed {
            let invalidate = sqlx::query("UPDATE outbox_lane SET revision = revision + 1");
            self.change(invalidate).await?;
        }
        Ok(changed)
    }
}
