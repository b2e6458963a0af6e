//! Counts the *followers* of sessions, which are the open WebSockets and event streams, and rejects
//! those beyond the limits.

use crate::api::{ApiError, Code};
use crate::limits::SessionLimits;
use domain_core::identity::OperatorId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Each principal's number of followers. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FollowerCounts(Arc<Mutex<BTreeMap<OperatorId, u32>>>);

/// Counts as a follower until it is dropped.
pub(super) struct Place {
    counts: FollowerCounts,
    principal: OperatorId,
}

impl FollowerCounts {
    pub(super) fn take_place(
        &self,
        principal: &OperatorId,
        limits: SessionLimits,
    ) -> Result<Place, ApiError> {
        let mut counts = self.counts();
        if counts.values().sum::<u32>() >= limits.followers {
            return Err(exceeded(limits.followers, "session streams"));
        }

        let own = counts.get(principal).copied().unwrap_or_default();
        if let Some(limit) = limits.followers_per_principal.filter(|limit| own >= *limit) {
            return Err(exceeded(limit, "session streams per principal"));
        }

        counts.insert(principal.clone(), own + 1);
        Ok(Place { counts: self.clone(), principal: principal.clone() })
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<OperatorId, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.counts.counts();
        match counts.get_mut(&self.principal) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(counts.remove(&self.principal)),
        }
    }
}

fn exceeded(limit: u32, what: &str) -> ApiError {
    let detail = format!("The limit of {limit} {what} was exceeded. Retry after a second.");
    ApiError::detailed(Code::TOO_MANY, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_at_its_limit_leaves_room_for_others() {
        let limits =
            SessionLimits { followers: 3, followers_per_principal: Some(2), ..Default::default() };
        let counts = FollowerCounts::default();
        let take = |name: &str| counts.take_place(&name.parse().unwrap(), limits).ok();

        // Ada's third exceeds her own limit, and Grace's second the total.
        let places = ["ada", "ada", "ada", "grace", "grace"].map(take);
        assert_eq!(places.each_ref().map(Option::is_some), [true, true, false, true, false]);

        drop(places);
        assert!(counts.counts().is_empty());
    }
}
