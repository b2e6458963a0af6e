//! Writing down what the relay does: all lanes in one transaction, normal events in one statement.

use super::entries::{Locked, Phase, Windows, evidence, reading, settle_verdicts, verdict};
use crate::errors::Fault;
use crate::store::Tx;
use application_core::relay::ports::{Entry, Written};
use domain_core::identity::ClaimToken;
use sqlx::Row as _;
use std::collections::{HashMap, HashSet};

pub(super) async fn write(
    mut tx: Tx,
    token: ClaimToken,
    entries: &[Entry],
) -> Result<Vec<Written>, Fault> {
    let lanes = lock(&mut tx, token, entries).await?;
    let mut verdicts: Vec<_> = entries.iter().map(|entry| verdict(entry, &lanes)).collect();
    let doubtful = entries
        .iter()
        .zip(&verdicts)
        .filter_map(|(entry, written)| evidence(entry, *written));
    let doubtful: Vec<_> = doubtful.map(|(window, _)| window.to_vec()).collect();
    if !doubtful.is_empty() {
        let known = known_windows(&mut tx, doubtful).await?;
        settle_verdicts(entries, &mut verdicts, &known);
    }
    let mut windows = Windows::default();
    for (entry, written) in entries.iter().zip(&verdicts) {
        windows.add(entry, *written);
        if *written == Written::Done {
            leave_lane(&mut tx, entry).await?;
        }
    }
    if !windows.ids.is_empty() {
        let write = sqlx::query(include_str!("sql/write_windows.sql"))
            .bind(windows.ids)
            .bind(windows.phases)
            .bind(windows.lanes)
            .bind(windows.first)
            .bind(windows.last)
            .bind(windows.positions)
            .bind(windows.offsets)
            .bind(windows.producers)
            .bind(windows.certainties)
            .bind(windows.classes)
            .bind(windows.reasons)
            .bind(windows.settled)
            .bind(windows.events)
            .bind(token.as_bytes().to_vec());
        tx.change(write).await?;
    }
    tx.commit().await?;
    Ok(verdicts)
}

async fn lock(
    tx: &mut Tx,
    token: ClaimToken,
    entries: &[Entry],
) -> Result<HashMap<i32, Locked>, Fault> {
    let lanes: HashSet<i32> = entries.iter().map(Entry::lane).collect();
    // Entries of one reading ask once.
    let seen = entries
        .iter()
        .filter_map(|entry| Some((entry.lane(), reading(entry)?.last)));
    let seen: HashSet<_> = seen.collect();
    let query = sqlx::query(include_str!("sql/lock_lanes.sql"))
        .bind(token.as_bytes().to_vec())
        .bind(lanes.into_iter().collect::<Vec<_>>())
        .bind(seen.iter().map(|(lane, _)| *lane).collect::<Vec<_>>())
        .bind(seen.iter().map(|(_, last)| last.0).collect::<Vec<_>>())
        .bind(seen.iter().map(|(_, last)| last.1).collect::<Vec<_>>());
    let locked = tx.all(query).await?;
    let locked = locked.iter().map(|row| {
        let lane = Locked {
            revision: row.try_get("revision")?,
            held: row.try_get("held")?,
            forgot: row.try_get("forgot")?,
        };
        Ok((row.try_get("lane")?, lane))
    });
    locked.collect()
}

async fn known_windows(
    tx: &mut Tx,
    windows: Vec<Vec<u8>>,
) -> Result<HashSet<([u8; 16], Phase)>, Fault> {
    let query = sqlx::query(include_str!("sql/known_windows.sql")).bind(windows);
    let known = tx.all(query).await?;
    let known = known.iter().map(|row| {
        let window: &[u8] = row.try_get("window_id")?;
        let phase = match row.try_get("phase")? {
            "OPENED" => Phase::Opened,
            _ => Phase::Settled,
        };
        let window = window.try_into().map_err(|_| {
            Fault::Refused("a stored batch id (window_id) is not 16 bytes long".into())
        })?;
        Ok((window, phase))
    });
    known.collect()
}

/// Events that do not wait in their lane any more; rare, so one at a time.
async fn leave_lane(tx: &mut Tx, entry: &Entry) -> Result<(), Fault> {
    match entry {
        Entry::Trouble {
            lane,
            position,
            state,
            failure,
            ..
        } => {
            let trouble = sqlx::query(include_str!("sql/write_trouble.sql"))
                .bind(lane)
                .bind(position)
                .bind(state.as_str())
                .bind(failure.certainty.as_str())
                .bind(failure.class.as_str())
                .bind(&failure.reason);
            tx.change(trouble).await?;
        }
        Entry::Park {
            lane, positions, ..
        } => {
            let park = sqlx::query(include_str!("sql/park.sql"))
                .bind(lane)
                .bind(positions);
            tx.change(park).await?;
        }
        Entry::Open { .. } | Entry::Settle { .. } => {}
    }
    Ok(())
}
