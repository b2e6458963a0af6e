//! The relay's store port on PostgreSQL.
//!
//! Invariant: every write locks its lanes in ascending order, and checks the lease only after that.

pub(crate) mod append_rules;
pub(crate) mod catalog;
pub(crate) mod clusters;
mod entries;
mod first_placement;
pub(crate) mod formats;
mod generations;
mod lease;
mod pins;
mod read;
mod short_queue;
mod verifications;
mod write;

use crate::PostgresStore;
use crate::errors::Fault;
use application_core::relay::ports::{
    FetchRequest, FetchedLane, LaneWrite, LeaseRequest, RelayStore, RouteProblem, Routes,
    WriteOutcome,
};
use application_core::store::StoreError;
use application_core::wire::EventFormats;
use domain_core::identity::ClaimToken;
use domain_core::lane::Lane;
use std::sync::PoisonError;
use std::time::Duration;
use tokio::time::Instant;

/// After this long without events, a cheaper probe precedes each fetch.
/// That costs the next event one more round trip.
const IDLE_AFTER: Duration = Duration::from_mins(1);

#[async_trait::async_trait]
impl RelayStore for PostgresStore {
    async fn lease(&self, lease: &LeaseRequest) -> Result<Vec<Lane>, StoreError> {
        let (lanes, _) = lease::renew(self, lease, None).await?;
        Ok(lanes)
    }

    async fn lease_routes(
        &self,
        lease: &LeaseRequest,
        routes: &Routes,
    ) -> Result<(Vec<Lane>, Vec<RouteProblem>), StoreError> {
        lease::renew(self, lease, Some(routes)).await
    }

    async fn read(&self, requests: &[FetchRequest]) -> Result<Vec<FetchedLane>, StoreError> {
        let (reads, formats) = self.read_formatted(requests).await?;
        if !formats.is_empty() {
            let reason = "pending events have a wire format that `RelayStore::read` cannot return; a store that wraps this one must forward `read_formatted`";
            return Err(Fault::Refused(reason.to_owned()).into());
        }
        Ok(reads)
    }

    async fn read_formatted(
        &self,
        requests: &[FetchRequest],
    ) -> Result<(Vec<FetchedLane>, EventFormats), StoreError> {
        let last_fetched = || self.last_fetched.lock().unwrap_or_else(PoisonError::into_inner);
        let is_idle = last_fetched().is_none_or(|at| at.elapsed() >= IDLE_AFTER);
        if is_idle && !self.any_pending().await? {
            return Ok(Default::default());
        }

        let fetched = match short_queue::fetch(self, requests).await? {
            Some(fetched) => fetched,
            None => read::fetch(self, requests).await?,
        };
        if !fetched.0.is_empty() {
            *last_fetched() = Some(Instant::now());
        }
        Ok(fetched)
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        write::write(self, token, entries).await
    }
}
