//! The storage of the *relay*, which sends the outbox's events to the broker. A worker leases
//! lanes, reads their pending events, and writes each batch's result.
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
use application_core::relay::ports::Activity;
use application_core::relay::ports::Fetched;
use application_core::relay::ports::Leased;
use application_core::relay::ports::{
    FetchRequest, FetchedLane, LaneWrite, LeaseRequest, RelayStore, Routes, WriteOutcome,
};
use application_core::store::StoreError;
use application_core::wire::EventFormats;
use domain_core::identity::ClaimToken;
use short_queue::Probe;

#[async_trait::async_trait]
impl RelayStore for PostgresStore {
    async fn lease(
        &self,
        lease: &LeaseRequest,
        routes: Option<&Routes>,
    ) -> Result<Leased, StoreError> {
        let (lanes, problems) = lease::renew(self, lease, routes).await?;
        Ok(Leased { lanes, problems })
    }

    async fn read(
        &self,
        requests: &[FetchRequest],
        activity: Activity,
    ) -> Result<Fetched, StoreError> {
        // An idle relay first asks whether anything is pending. That probe is cheaper than an empty
        // fetch, but costs the next event a round trip, so an active relay leaves it to the fetch.
        let probe = match activity {
            Activity::Active => Probe::Needed,
            Activity::Idle if self.any_pending().await? => Probe::Done,
            Activity::Idle => return Ok(Fetched::default()),
        };

        let (lanes, formats) = fetch(self, requests, probe).await?;
        Ok(Fetched { lanes, formats })
    }

    async fn write(
        &self,
        token: ClaimToken,
        entries: &[LaneWrite],
    ) -> Result<Vec<WriteOutcome>, StoreError> {
        write::write(self, token, entries).await
    }
}

/// Tries the fetch for a short queue, which takes one round trip, before the general one.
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
