//! Applies the relay's writes: all lanes in one transaction, which normally takes two round trips.
//!
//! A write opens a batch before it is sent, settles it with the broker's result, marks an event as
//! failed, or parks events behind a failure. The first round trip locks the lanes,
//! [`super::entries`] decides which writes to accept, and the second stores them and commits.
//!
//! Invariant: a call can be repeated after its commit's reply was lost.

use super::entries::{BatchRows, Locked, Phase, accept_repeats, evidence, fetch_revision, verdict};
use crate::PostgresStore;
use crate::errors::Fault;
use crate::literal::{bytes, integers, json};
use crate::store::Tx;
use application_core::relay::ports::{LaneWrite, WriteOutcome};
use application_core::store::StoreError;
use domain_core::identity::ClaimToken;
use sqlx::FromRow as _;
use sqlx::postgres::PgRow;
use std::collections::{HashMap, HashSet};

/// Returns one outcome per entry. `token` identifies the worker's lease.
pub(super) async fn write(
    store: &PostgresStore,
    token: ClaimToken,
    entries: &[LaneWrite],
) -> Result<Vec<WriteOutcome>, StoreError> {
    let write = async |tx, rows: Vec<PgRow>| write_locked(tx, &rows, token, entries).await;
    store.without_planner_settings().run_after(&lock_statement(token, entries), write).await
}

/// Continues the transaction in which [`lock_statement`] returned the rows `locked`.
async fn write_locked(
    mut tx: Tx,
    locked: &[PgRow],
    token: ClaimToken,
    entries: &[LaneWrite],
) -> Result<Vec<WriteOutcome>, Fault> {
    let lanes: HashMap<_, _> = locked
        .iter()
        .map(|row| Locked::from_row(row).map(|lane| (lane.lane, lane)))
        .collect::<Result<_, _>>()?;
    let mut outcomes: Vec<_> = entries.iter().map(|entry| verdict(entry, &lanes)).collect();

    // A rejected write may repeat one that has committed, which its batch's row then proves.
    let possible_repeats: Vec<_> = entries
        .iter()
        .zip(&outcomes)
        .filter_map(|(entry, outcome)| evidence(entry, *outcome))
        .map(|(batch_id, _)| batch_id.to_vec())
        .collect();
    if !possible_repeats.is_empty() || entries.iter().any(has_own_statement) {
        tx.apply_planner_settings().await?;
    }
    if !possible_repeats.is_empty() {
        let known = stored_batches(&mut tx, possible_repeats).await?;
        accept_repeats(entries, &mut outcomes, &known);
    }

    let mut batches = BatchRows::default();
    for (entry, outcome) in entries.iter().zip(&outcomes) {
        batches.add(entry, *outcome);
        if *outcome == WriteOutcome::Done {
            fail_or_park(&mut tx, entry).await?;
        }
    }

    let write = format!(
        "SELECT countersign.write_batches({}, {}, {})",
        bytes(token.as_bytes()),
        json(&batches.rows.into()),
        integers(batches.settled),
    );
    tx.commit_after(&write).await?;
    Ok(outcomes)
}

/// The call that locks the lanes, and checks that no failover has lost the last event of a fetch.
/// Its arguments are literals, so that it can share a message with `BEGIN`.
fn lock_statement(token: ClaimToken, entries: &[LaneWrite]) -> String {
    let lanes: HashSet<i32> = entries.iter().map(LaneWrite::lane).collect();
    // Writes from the same fetch share one check.
    let last_fetched: HashSet<_> = entries
        .iter()
        .filter_map(|entry| Some((entry.lane(), fetch_revision(entry)?.last)))
        .collect();

    format!(
        "SELECT * FROM countersign.lock_lanes({}, {}, {}, {}, {})",
        bytes(token.as_bytes()),
        integers(lanes),
        integers(last_fetched.iter().map(|(lane, _)| *lane)),
        integers(last_fetched.iter().map(|(_, (position, _))| *position)),
        integers(last_fetched.iter().map(|(_, (_, digest))| *digest)),
    )
}

/// The phases that are already stored for these batch ids.
async fn stored_batches(
    tx: &mut Tx,
    batches: Vec<Vec<u8>>,
) -> Result<HashSet<([u8; 16], Phase)>, Fault> {
    let query = sqlx::query(include_str!("sql/known_batches.sql")).bind(batches);
    let rows = tx.fetch(query).await?;

    let known = rows.iter().map(|row| {
        let batch_id: &[u8] = row.get("window_id")?;
        let phase = match row.get("phase")? {
            "OPENED" => Phase::Opened,
            _ => Phase::Settled,
        };
        let batch_id = batch_id.try_into().map_err(|_| {
            Fault::Refused("a stored batch id (window_id) is not 16 bytes long".into())
        })?;
        Ok((batch_id, phase))
    });
    known.collect()
}

/// Failures and parking are rare, so each such write has a statement of its own.
fn has_own_statement(entry: &LaneWrite) -> bool {
    matches!(entry, LaneWrite::Trouble { .. } | LaneWrite::Park { .. })
}

async fn fail_or_park(tx: &mut Tx, entry: &LaneWrite) -> Result<(), Fault> {
    match entry {
        LaneWrite::Trouble { lane, position, state, failure, .. } => {
            let mark_failed = sqlx::query(include_str!("sql/write_failure.sql"))
                .bind(lane)
                .bind(position)
                .bind(state.as_str())
                .bind(failure.certainty.as_str())
                .bind(failure.class.as_str())
                .bind(&failure.reason);
            tx.execute(mark_failed).await?;
        }
        LaneWrite::Park { lane, positions, .. } => {
            let park = sqlx::query(include_str!("sql/park.sql")).bind(lane).bind(positions);
            tx.execute(park).await?;
        }
        LaneWrite::Open { .. } | LaneWrite::Settle { .. } => {}
    }
    Ok(())
}
