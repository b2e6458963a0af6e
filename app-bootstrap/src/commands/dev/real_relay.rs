//! Keeps `dev` from running beside a `serve`. The two would share the lanes, and the events in
//! `dev`'s share would never reach the broker.

use crate::runtime::process::ProcessTimer;
use application_core::clock::Timer as _;
use outbound_persistence_postgres::PostgresStore;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
#[error(
    "`countersign serve` ({0}) is running on this database, so `countersign dev` has stopped: \
     the events that it took would never reach the broker. To use `dev`, give it another \
     database, or stop `serve` and wait up to 15 seconds"
)]
struct RealRelay(String);

pub(super) async fn require_none(store: &PostgresStore) -> anyhow::Result<()> {
    store.broker_relay().await?.map_or(Ok(()), |name| Err(RealRelay(name).into()))
}

/// Completes when a `serve` appears. The relay reports an unavailable database.
pub(super) async fn appears(store: &PostgresStore) -> anyhow::Error {
    loop {
        ProcessTimer.sleep(POLL_INTERVAL).await;
        if let Ok(Some(name)) = store.broker_relay().await {
            return RealRelay(name).into();
        }
    }
}
