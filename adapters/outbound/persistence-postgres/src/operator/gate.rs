//! Applies the operator actions that control delivery: pauses, the freeze, a new epoch, and moving
//! pending events to a destination's current partitions (`rebind`).
//!
//! The *gate* is the one row of `outbox_gate`. It says whether appends are frozen, and which
//! authority publishes in the current epoch. A pause is a row of `outbox_fence`.
//!
//! Invariant: the gate changes only while no open transaction has appended.

use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::operator::ports::rows;
use application_core::operator::ports::rows::Row as _;
use application_core::operator::ports::{Applied, ControlTransaction, PauseTarget, Refusal};
use domain_core::authority::{Authority, Epoch};
use domain_core::hashing::PartitionKey;
use domain_core::identity::{CommandId, LogicalDestinationId};
use serde_json::json;
use sqlx::AssertSqlSafe;
use std::time::Duration;

/// Locks every lane in ascending order, and invalidates the events that relays have fetched from
/// them, by advancing each lane's revision.
const LOCK_ALL_LANES: &str = "WITH locked AS MATERIALIZED (SELECT lane FROM countersign.outbox_lane ORDER BY lane FOR NO KEY UPDATE) \
                         UPDATE countersign.outbox_lane l SET revision = revision + 1 FROM locked WHERE l.lane = locked.lane";

/// The most events that one transaction moves to new lanes.
const REBIND_LIMIT: i64 = 50_000;

#[async_trait::async_trait]
impl ControlTransaction for Tx {
    async fn epoch(&mut self) -> Result<Epoch> {
        let gate =
            "SELECT epoch, authority, admission = 'FROZEN' AS frozen FROM countersign.outbox_gate";
        let gate = self.fetch(sqlx::query(gate)).await?.first(rows::epoch)?;
        if gate.is_none() {
            self.require_visible_outbox().await?;
        }

        let empty = "table countersign.outbox_gate is empty; run `countersign migrate`";
        gate.ok_or_else(|| Fault::Refused(empty.to_owned()))
    }

    async fn is_published(&mut self, name: &LogicalDestinationId) -> Result<bool> {
        let find = "SELECT FROM countersign.outbox_destination WHERE destination = $1";
        let find = sqlx::query(find).bind(name.as_str());
        self.exists(find).await
    }

    /// Adds or removes a pause, and returns whether that changed anything.
    async fn set_paused(&mut self, pause: &PauseTarget, paused: bool) -> Result<bool> {
        // A relay that fetches after this sees either the pause or the new revision.
        self.execute(sqlx::query(LOCK_ALL_LANES)).await?;
        let change = sqlx::query(if paused {
            "INSERT INTO countersign.outbox_fence (kind, name) VALUES ($1, $2) ON CONFLICT DO NOTHING"
        } else {
            "DELETE FROM countersign.outbox_fence WHERE kind = $1 AND name = $2"
        });
        if self.execute(change.bind(pause.kind()).bind(pause.name())).await? == 0 {
            return Ok(false);
        }

        if let PauseTarget::Aggregate(key) = pause {
            // An event is *parked*, or set aside, behind an earlier blocking row of its key in
            // `outbox_parked`. So a marker at position 0 parks all events of the aggregate.
            let park = sqlx::query(if paused {
                "INSERT INTO countersign.outbox_parked (partition_key_text, position, blocks) VALUES ($1, 0, true)"
            } else {
                "DELETE FROM countersign.outbox_parked WHERE partition_key_text = $1 AND position = 0"
            });
            self.execute(park.bind(key.as_str())).await?;
            // Parked events that nothing blocks any longer return to their lane.
            let release = sqlx::query("SELECT countersign.release_scope($1)");
            self.execute(release.bind(key.as_str())).await?;
        }

        // Remember one event of the key, from which the status can name the paused aggregate.
        if let (PauseTarget::Aggregate(key), true) = (pause, paused) {
            self.execute(sqlx::query(include_str!("sql/name_pause.sql")).bind(key.as_str()))
                .await?;
        }
        Ok(true)
    }

    async fn event_of_pause(&mut self, key: &PartitionKey) -> Result<Option<i64>> {
        let find = "SELECT event_position FROM countersign.outbox_fence \
                     WHERE kind = 'SCOPE' AND name = $1";
        self.scalar(sqlx::query(find).bind(key.as_str())).await
    }

    async fn set_frozen(&mut self, frozen: bool) -> Result<bool> {
        let admission = if frozen { "FROZEN" } else { "OPEN" };
        let change = "UPDATE countersign.outbox_gate SET admission = $1 WHERE admission <> $1";
        let changed = self.execute(sqlx::query(change).bind(admission)).await? > 0;
        if changed {
            self.execute(sqlx::query(LOCK_ALL_LANES)).await?;
        }
        Ok(changed)
    }

    /// Starts the next epoch under `to`. Returns `false` unless the current epoch is `expected`,
    /// appends are frozen, and no event is pending or parked.
    async fn switch_epoch(&mut self, expected: i64, to: Authority) -> Result<bool> {
        // First, so that the check below sees the events of a concurrent resend.
        self.execute(sqlx::query(LOCK_ALL_LANES)).await?;
        let change = "UPDATE countersign.outbox_gate SET epoch = epoch + 1, authority = $1 \
                       WHERE epoch = $2 AND admission = 'FROZEN' \
                         AND NOT EXISTS (SELECT FROM countersign.outbox_waiting) \
                         AND NOT EXISTS (SELECT FROM countersign.outbox_parked WHERE position > 0)";
        let change = sqlx::query(change).bind(to.as_str()).bind(expected);
        Ok(self.execute(change).await? > 0)
    }

    async fn rebind(&mut self, destination: &LogicalDestinationId) -> Result<Applied> {
        let destination = destination.as_str();
        self.execute(sqlx::query(LOCK_ALL_LANES)).await?;
        // A batch that is still being sent from one of the former lanes must end first.
        let in_flight = sqlx::query(include_str!("sql/old_flight.sql")).bind(destination);
        let in_flight = self.fetch(in_flight).await?;
        if let Some(until) = in_flight.first(|row| row.instant("until"))? {
            return Ok(Err(Refusal::InFlight(until)));
        }

        let rebind = "SELECT countersign.rebind($1, $2) AS moved";
        let rebind = sqlx::query(rebind).bind(destination).bind(REBIND_LIMIT);
        Ok(match self.scalar::<i64>(rebind).await? {
            0 => Err(Refusal::Unchanged),
            moved => Ok(Some(json!({
                "destination": destination,
                "moved": moved,
                "more": moved == REBIND_LIMIT,
            }))),
        })
    }
}

/// Serializes commands with the same id until they end, and returns whether this one had to wait.
pub(super) async fn await_duplicate(tx: &mut Tx, id: &CommandId) -> Result<bool> {
    const KEY: &str = "('countersign.command_update'::regclass::oid::int, hashtext($1))";
    let try_lock = format!("SELECT pg_try_advisory_xact_lock{KEY} AS first");
    let try_lock = sqlx::query(AssertSqlSafe(try_lock)).bind(id.as_str());
    if tx.scalar(try_lock).await? {
        return Ok(false);
    }
    let lock = format!("SELECT pg_advisory_xact_lock{KEY}");
    tx.execute(sqlx::query(AssertSqlSafe(lock)).bind(id.as_str())).await?;
    Ok(true)
}

/// Waits for open transactions that have appended, and blocks new appends.
/// Returns `false` on timeout.
pub(crate) async fn block_appends(tx: &mut Tx, wait: Duration) -> Result<bool> {
    // Zero would disable the timeout.
    let millis = wait.as_millis().max(1);
    let limit = format!("SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = {millis}");
    tx.simple(AssertSqlSafe(limit)).await?;

    match tx.simple("SELECT countersign.hold_appends()").await {
        Err(error) if Fault::is_timeout(&error) => Ok(false),
        locked => {
            locked?;
            // Later statements wait only for the relay's short writes, under the normal deadline.
            tx.limit().await?;
            Ok(true)
        }
    }
}
