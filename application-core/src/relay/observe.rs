//! What people should know of a relay, as it happens.

use super::ports::RouteProblem;
use domain_core::failure::Failure;
use domain_core::lane::Lane;
use domain_core::trouble::State;
use std::sync::Arc;
use std::time::Duration;

/// Where the time went from the append of a window's first event until its acknowledgements stood.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Times {
    /// Until the relay sent it.
    pub wait: Duration,
    /// Until the producer had all of it.
    pub send: Duration,
    /// Until the broker had answered.
    pub acknowledge: Duration,
    /// Until the answer was written down.
    pub record: Duration,
}

/// Something worth a log line, a metric or a changed readiness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observation {
    /// The relay holds these lanes now.
    Lanes(Vec<Lane>),
    /// Every lane that can be sent to was looked at.
    Looked,
    /// This many events of a lane were acknowledged and recorded.
    Recorded {
        /// The lane's number.
        lane: i32,
        /// How many.
        events: usize,
        /// How long it took.
        times: Times,
    },
    /// Events of a lane were sent, and nobody knows that the broker has them. They go again.
    Unacknowledged {
        /// The lane's number.
        lane: i32,
        /// How many.
        events: usize,
        /// Why.
        failure: Failure,
    },
    /// The lease of a lane, by its number, had lapsed before something was written down.
    LeaseLapsed(i32),
    /// The lane stands still for a cause that is not its events'; it goes on by itself.
    LaneWaits {
        /// The lane.
        lane: Lane,
        /// Why.
        failure: Failure,
    },
    /// The lane goes on.
    LaneGoes(Lane),
    /// An event needs a person; later events of its scope wait for it.
    Trouble {
        /// The lane.
        lane: Lane,
        /// The event.
        event_id: String,
        /// Its state.
        state: State,
        /// Why.
        failure: Failure,
    },
    /// The store does not answer, or refuses; the relay tries again.
    StoreAway(String),
    /// The store answers again.
    StoreBack,
}

/// Takes observations. Called often; MUST be quick.
pub trait Observer: Send + Sync {
    /// Something happened.
    fn observe(&self, observation: Observation);

    /// Receives all current problems with the relay's routes, whenever they change.
    fn observe_routes(&self, _problems: &[RouteProblem]) {}
}

/// Both are told.
impl<A: Observer, B: Observer> Observer for (Arc<A>, Arc<B>) {
    fn observe(&self, observation: Observation) {
        self.0.observe(observation.clone());
        self.1.observe(observation);
    }

    fn observe_routes(&self, problems: &[RouteProblem]) {
        self.0.observe_routes(problems);
        self.1.observe_routes(problems);
    }
}
