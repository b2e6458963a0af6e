//! The lease that lets one process read a log for a group.
//!
//! Invariant: the holder counts a lease from before its request, and for less time than the store
//! does, so it has stopped by the time that another process can take over.

use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::inbox::ports::{EventLog, LOG_LEASE, LeaseOutcome};
use application_core::store::StoreError;
use domain_core::identity::ClaimToken;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the holder relies on a lease.
const VALIDITY: Duration = LOG_LEASE.saturating_sub(Duration::from_secs(1));
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a process that stands by asks for the lease.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);
/// A lease that is not released within this time is left to lapse.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// One session's claim to a group's lease.
pub(super) struct Lease<'a> {
    store: &'a dyn EventLog,
    group: &'a str,
    token: ClaimToken,
}

impl<'a> Lease<'a> {
    pub(super) fn new(store: &'a dyn EventLog, group: &'a str) -> Self {
        let token = ClaimToken::from_random(*uuid::Uuid::new_v4().as_bytes());
        Self { store, group, token }
    }

    /// Waits for the lease, and returns until when it can be relied on.
    pub(super) async fn acquire(&self) -> Result<Instant, StoreError> {
        loop {
            let asked = Instant::now();
            match self.store.lease(self.group, self.token).await {
                Ok(LeaseOutcome::Granted) => return Ok(asked + VALIDITY),
                Err(error @ StoreError::Refused { .. }) => return Err(error),
                // The poll of the logs reports an outage.
                Ok(LeaseOutcome::Taken) | Err(_) => Sleep.sleep(STANDBY_INTERVAL).await,
            }
        }
    }

    /// Renews the lease, and returns when it has lapsed or another process has it.
    pub(super) async fn keep(&self, mut valid_until: Instant) {
        loop {
            let renew = async {
                Sleep.sleep(RENEWAL_INTERVAL).await;
                let asked = Instant::now();
                (asked, self.store.lease(self.group, self.token).await)
            };

            match timeout_at(valid_until, renew).await {
                Ok((asked, Ok(LeaseOutcome::Granted))) => valid_until = asked + VALIDITY,
                Ok((_, Err(_))) => {}
                Ok((_, Ok(LeaseOutcome::Taken))) | Err(_) => return,
            }
        }
    }

    /// Lets another process take over at once.
    pub(super) async fn release(&self) {
        let _ = timeout(RELEASE_TIMEOUT, self.store.release(self.group, self.token)).await;
    }
}
