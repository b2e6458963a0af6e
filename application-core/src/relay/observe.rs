//! The observations that a relay reports for logs, metrics and readiness.

use super::ports::RouteProblem;
use domain_core::delivery::State;
use domain_core::failure::Failure;
use domain_core::lane::Lane;
use std::sync::Arc;
use std::time::Duration;

/// The stages of a batch's latency, from the append of its first event until its acknowledgements
/// were recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Times {
    /// Until the relay sent it.
    pub wait: Duration,
    /// Until the producer had all of it.
    pub send: Duration,
    /// Until the broker had answered.
    pub acknowledge: Duration,
    /// Until the acknowledgements were recorded.
    pub record: Duration,
}

/// Something worth a log line, a metric or a changed readiness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observation {
    /// The relay holds these lanes now.
    Lanes(Vec<Lane>),
    /// Every lane that can be sent to was polled.
    Polled,
    /// This many events of a lane were acknowledged and recorded.
    Recorded {
        /// The lane's number.
        lane: i32,
        /// How many.
        events: usize,
        /// How long it took.
        times: Times,
    },
    /// Events of a lane were sent but not acknowledged. They are sent again.
    Unacknowledged {
        /// The lane's number.
        lane: i32,
        /// How many.
        events: usize,
        /// Why.
        failure: Failure,
    },
    /// The lease of a lane, by its number, expired before a write.
    LeaseLapsed(i32),
    /// The lane is stalled for a reason other than its events, and resumes automatically.
    LaneWaits {
        /// The lane.
        lane: Lane,
        /// Why.
        failure: Failure,
    },
    /// The lane has resumed.
    LaneGoes(Lane),
    /// An event failed and needs an operator. Later events of its ordering key are parked.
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
    /// The store is unavailable or rejects requests. The relay retries.
    StoreAway(String),
    /// The store is available again.
    StoreBack,
}

/// Takes observations. Called often; MUST be quick.
pub trait RelayObserver: Send + Sync {
    /// Something happened.
    fn observe(&self, observation: Observation);

    /// Receives all current problems with the relay's routes, whenever they change.
    fn observe_routes(&self, _problems: &[RouteProblem]) {}
}

/// Forwards to both observers.
impl<A: RelayObserver, B: RelayObserver> RelayObserver for (Arc<A>, Arc<B>) {
    fn observe(&self, observation: Observation) {
        self.0.observe(observation.clone());
        self.1.observe(observation);
    }

    fn observe_routes(&self, problems: &[RouteProblem]) {
        self.0.observe_routes(problems);
        self.1.observe_routes(problems);
    }
}
