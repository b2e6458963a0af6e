//! Shares the current profile, and tells clients to rebuild when a `Part` (a group of settings)
//! that they use reloads.
//!
//! Invariant: a rebuild reads all of a client's secrets again, so it is delayed while one of them
//! does not work.

use crate::config::{Part, Profile};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Clones see the same profile.
#[derive(Clone)]
pub(crate) struct LiveProfile(watch::Sender<State>);

struct State {
    profile: Arc<Profile>,
    /// How often each part was reloaded.
    reloads: BTreeMap<Part, u64>,
    /// The parts whose current values are not in use.
    failing: Vec<Part>,
}

impl LiveProfile {
    pub(crate) fn new(profile: Profile) -> Self {
        Self(watch::Sender::new(State {
            profile: Arc::new(profile),
            reloads: BTreeMap::new(),
            failing: Vec::new(),
        }))
    }

    pub(crate) fn get(&self) -> Arc<Profile> {
        Arc::clone(&self.0.borrow().profile)
    }

    /// The profile, and a future that completes when a client built from it is outdated. The client
    /// uses the database, the brokers and the part `own`. Another client's endpoint neither
    /// restarts nor delays it.
    pub(crate) fn watch(
        &self,
        own: Part,
    ) -> (Arc<Profile>, impl Future<Output = ()> + Send + use<>) {
        let mut state = self.0.subscribe();
        let (profile, before) = {
            let state = state.borrow();
            (Arc::clone(&state.profile), state.reloads_for(&own))
        };

        // Keeps the channel open.
        let live = self.clone();
        let outdated = async move {
            let is_outdated = |state: &State| {
                state.reloads_for(&own) != before
                    && !state.failing.contains(&Part::Broker)
                    && !state.failing.contains(&own)
            };
            drop(state.wait_for(is_outdated).await);
            drop(live);
        };
        (profile, outdated)
    }

    pub(super) fn publish(&self, profile: Arc<Profile>, reloaded: &[Part], failing: &[Part]) {
        self.0.send_modify(|state| {
            state.profile = profile;
            state.failing = failing.to_vec();
            for part in reloaded {
                *state.reloads.entry(part.clone()).or_default() += 1;
            }
        });
    }
}

impl State {
    fn reloads_for(&self, own: &Part) -> u64 {
        let shared = [Part::Database, Part::Destinations, Part::Broker];
        let parts = shared.iter().chain([own]);
        parts.filter_map(|part| self.reloads.get(part)).sum()
    }
}
