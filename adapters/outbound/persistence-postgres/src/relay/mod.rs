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
use short_queue::Probe;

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
        fetch(self, requests, Probe::Needed).await
    }

    /// A separate probe is cheaper than an empty fetch, but costs the next event a round trip.
    async fn read_while_idle(
        &self,
        requests: &[FetchRequest],
    ) -> Result<(Vec<FetchedLane>, EventFormats), StoreError> {
        if !self.any_pending().await? {
            return Ok(Default::default());
        }
        fetch(self, requests, Probe::Done).await
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        write::write(self, token, entries).await
    }
}

async fn fetch(
    store: &PostgresStore,
    requests: &[FetchRequest],
    probe: Probe,
) -> Result<(Vec<FetchedLane>, EventFormats), StoreError> {
    match short_queue::fetch(store, requests, probe).await? {
        Some(fetched) => Ok(fetched),
        None => read::fetch(store, requests).await,
    }
}
