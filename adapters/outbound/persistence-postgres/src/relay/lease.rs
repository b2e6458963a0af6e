//! Renews a relay worker's lease, and rebalances the lanes among the workers.
//! `migrations/R__03_relay_leases.sql` decides which destinations it serves.

use crate::PostgresStore;
use crate::columns::from_row;
use crate::errors::Fault;
use crate::store::Tx;
use application_core::relay::ports::{LeaseRequest, RouteProblem, RouteProblemKind, Routes};
use application_core::store::StoreError;
use domain_core::identity::LogicalDestinationId;
use domain_core::lane::Lane;
use serde_json::Value;
use std::time::Duration;

/// A row of `share_lanes.sql`.
struct LaneRow {
    lane: i32,
    destination: String,
    partition: i32,
}
from_row!(LaneRow: lane, destination, partition);

/// A row of `renew_worker`.
struct ProblemRow {
    kind: String,
    destination: String,
    active_cluster_id: Option<String>,
    other_cluster_id: Option<String>,
}
from_row!(ProblemRow: kind, destination, active_cluster_id, other_cluster_id);

/// Renews the lease, and returns the worker's lanes with the problems of its destinations.
///
/// Without `routes`, the worker serves every destination. On a database that may be a copy, such as
/// a restored backup, it gets no lease and no lanes.
pub(super) async fn renew(
    store: &PostgresStore,
    lease: &LeaseRequest,
    routes: Option<&Routes>,
) -> Result<(Vec<Lane>, Vec<RouteProblem>), StoreError> {
    // This fails while the sequence that numbers events is behind them, as after a partial restore.
    let check = "SELECT countersign.check_consistency()";
    store
        .run_after(check, async |mut tx, _| {
            if store.enter_service_in(&mut tx).await?.is_some() {
                return tx.commit().await.map(|()| (Vec::new(), Vec::new()));
            }
            renew_and_share(tx, store.capability_level(), lease, routes).await
        })
        .await
}

/// `capability_level` tells the database which wire formats this process can render.
async fn renew_and_share(
    mut tx: Tx,
    capability_level: i32,
    lease: &LeaseRequest,
    routes: Option<&Routes>,
) -> Result<(Vec<Lane>, Vec<RouteProblem>), Fault> {
    let token = &lease.token.as_bytes()[..];
    // A leaving worker with no batch in flight ends its lease at once.
    let duration =
        if lease.leaving && lease.busy.is_empty() { Duration::ZERO } else { lease.duration };
    let destinations: Option<Vec<_>> =
        routes.map(|routes| routes.destinations.keys().map(LogicalDestinationId::as_str).collect());
    let topics = routes.iter().flat_map(|routes| &routes.destinations);
    let topics = Value::from_iter(topics.map(|(id, topic)| (id.as_str(), topic.as_str())));

    let renew = "SELECT kind, destination, active_cluster_id, other_cluster_id \
                   FROM countersign.renew_worker($1, $2, $3, $4 * interval '1 second', $5, $6, $7, $8, $9::jsonb)";
    let renew = sqlx::query(renew)
        .bind(token)
        .bind(&lease.worker)
        .bind(lease.workers)
        .bind(duration.as_secs_f64())
        .bind(lease.leaving)
        .bind(destinations)
        .bind(routes.and_then(|routes| routes.cluster_id.as_deref()))
        .bind(capability_level)
        .bind(topics.to_string());
    let problems: Vec<ProblemRow> = tx.all(renew).await?;

    let share = sqlx::query(include_str!("sql/share_lanes.sql")).bind(token).bind(&lease.busy);
    let lanes: Vec<LaneRow> = tx.all(share).await?;
    tx.commit().await?;
    let problems = problems.into_iter().filter_map(|row| problem(row).transpose());
    Ok((
        lanes.into_iter().map(lane).collect::<Result<_, _>>()?,
        problems.collect::<Result<_, _>>()?,
    ))
}

fn lane(row: LaneRow) -> Result<Lane, Fault> {
    Ok(Lane {
        number: row.lane,
        destination: destination(row.destination)?,
        partition: row.partition,
    })
}

/// Decodes a destination's problem. Returns `None` for a kind that a later release has added, which
/// must not stop this relay.
fn problem(row: ProblemRow) -> Result<Option<RouteProblem>, Fault> {
    let kind = match (row.kind.as_str(), row.active_cluster_id.zip(row.other_cluster_id)) {
        ("REFUSED", Some((active, own))) => RouteProblemKind::ClusterRefused { active, own },
        ("CHANGED", Some((active, previous))) => {
            RouteProblemKind::ClusterChanged { active, previous }
        }
        ("ORIGINAL", _) => RouteProblemKind::OriginalTopic,
        ("UNSERVED", _) => RouteProblemKind::Unserved,
        _ => return Ok(None),
    };
    Ok(Some(RouteProblem::new(destination(row.destination)?, kind)))
}

fn destination(name: String) -> Result<LogicalDestinationId, Fault> {
    LogicalDestinationId::parse(name).map_err(|error| {
        Fault::Refused(format!("table outbox_lane has an invalid destination: {error}"))
    })
}
