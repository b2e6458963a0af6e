//! The final check of a simulated relay run (a history). It compares the fake broker's log and the
//! store with the events that the writers committed.

use super::history::{Committed, History, order_key, scopes};
use application_core::operator::ports::OperatorView as _;
use conformance::store::FakeStore;
use domain_core::identity::EventId;
use domain_core::trouble::State;
use futures_util::FutureExt as _;
use std::collections::{BTreeMap, HashMap, HashSet};

/// An event's current state.
pub(crate) async fn state(store: &FakeStore, event: &Committed) -> State {
    let event_id = EventId::parse(event.event_id.as_str()).expect("valid");
    let details = store.story(&event_id).await.expect("fake store call");
    details.expect("it is committed").standing.state
}

pub(crate) fn is_resolved(state: State) -> bool {
    matches!(state, State::DeliveryRecorded | State::Skipped | State::Compensated)
}

/// Checks that no event was lost, invented or stuck, and that a deduplicating consumer would see
/// each key in order.
pub(crate) fn everything(history: &History) -> Result<(), String> {
    let business = history.business.lock().expect("one thread");
    let known: HashMap<_, _> =
        business.committed.iter().map(|event| (event.event_id.as_str(), event)).collect();
    let keys: Vec<_> = scopes().iter().map(|scope| order_key(scope)).collect();
    let mut seen = HashSet::new();
    let mut newest = BTreeMap::new();

    // The fixture's two destinations have 7 and 12 lanes.
    for lane in 0..19 {
        for record in history.cluster.log(lane) {
            let Some(event) = known.get(record.event_id.as_str()) else {
                return Err(format!("{} was never committed", record.event_id));
            };
            if record.key != keys[event.scope].as_str() {
                return Err(format!("{} has another key", record.event_id));
            }

            let again = !seen.insert(record.event_id.clone());
            if again {
                history.env.count("repeated record");
            }
            if again || business.disposed.contains(&record.event_id) {
                continue;
            }

            let before = newest.insert(event.scope, event.sequence).unwrap_or(0);
            if event.sequence < before {
                return Err(format!("{} comes after sequence {before}", event.event_id));
            }
        }
    }

    for event in &business.committed {
        let state = state(&history.store, event).now_or_never().expect("the fake never waits");
        if !is_resolved(state) {
            return Err(format!("{} is stuck in {state}", event.event_id));
        }
        if state == State::DeliveryRecorded && !seen.contains(&event.event_id) {
            return Err(format!("{} is recorded and was never sent", event.event_id));
        }
    }

    match history.store.under_way() {
        0 => Ok(()),
        windows => Err(format!("{windows} batches were opened and never settled")),
    }
}
